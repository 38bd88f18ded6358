package proxy

import (
	"bufio"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

// TestReadings: what any server in the table takes for a guarded request is one to us, or is refused.
func TestReadings(t *testing.T) {
	text, err := os.ReadFile("testdata/readings.txt")
	if err != nil {
		t.Fatal(err)
	}
	rs, _ := newRoutes([]policy.Rule{ruleFor("/payments", withHost("pay.example"))}, nil)
	for line := range strings.Lines(string(text)) {
		if line[0] == '#' {
			continue
		}
		columns := strings.Split(strings.TrimSpace(line), "\t")
		head, err := strconv.Unquote(columns[0])
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(head + "\r\n\r\n")))
		if err != nil || checkTarget(r) != nil || rs.match(r) != nil || r.RequestURI[0] != '/' && cleanHost(r.Host) != "pay.example" {
			continue // in the absolute form the target names the host, and that is sent on
		}
		for _, reading := range columns[1:] {
			reading, _ = strconv.Unquote(reading)
			host, path, _ := strings.Cut(reading, " ")
			if cleanHost(host) == "pay.example" && slowClean(path) == "/payments" {
				t.Errorf("%q is read as %q and finds no rule", head, reading)
			}
		}
	}
}
