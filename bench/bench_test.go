package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/testenv"
)

// TestMain lets the test binary re-execute itself as the upstream or the bare proxy.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestBench(t *testing.T) {
	testenv.SkipShort(t, "builds the program")
	b, err := parse([]string{"-only", "unguarded,memory", "-rounds", "1", "-time", "100ms"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.stop)
	if err := b.prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Run("allocations", func(t *testing.T) { checkAllocations(t, b.subjects[1], b.subjects[2]) })
	if err := b.measure(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := b.report(); err != nil {
		t.Fatal(err)
	}
}

// checkAllocations compares the heap allocations per request with a golden file. Unlike timings,
// these counts don't depend on the machine.
func checkAllocations(t *testing.T, unguarded, memory *subject) {
	const file, tolerance = "testdata/allocations.txt", 2
	got := []int{allocsPerRequest(t, unguarded, (*client).pay), allocsPerRequest(t, memory, (*client).pay), allocsPerRequest(t, memory, (*client).retry)}
	const format = "not guarded: %d\nfirst request: %d\nretry: %d\n"
	text := fmt.Sprintf(format, got[0], got[1], got[2])
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	want := make([]int, 3)
	if _, err := fmt.Sscanf(string(old), format, &want[0], &want[1], &want[2]); err != nil {
		t.Fatalf("bench/%s: %v", file, err)
	}
	for i := range got {
		if got[i] < want[i]-2*tolerance || got[i] > want[i]+tolerance {
			t.Fatalf("heap allocations per request changed; got\n%swant (bench/%s)\n%sIf this is intended, run UPDATE_GOLDEN=1 go test ./bench",
				text, file, old)
		}
	}
}

// allocsPerRequest returns the proxy's average number of heap allocations per request.
func allocsPerRequest(t *testing.T, s *subject, send func(*client) error) int {
	t.Helper()
	c := s.clients[0]
	if err := c.connect(s.proxy.addr, time.Now().Add(5*time.Minute)); err != nil {
		t.Fatal(err)
	}
	defer c.close()
	// The proxy's allocation counter is inexact, so average over many requests. With n = 2000,
	// results were off by three allocations per request.
	const warmUp, n = 1000, 8000
	before := 0.0
	for i := range warmUp + n { // the warm-up requests fill the proxy's pools and are not counted
		if i == warmUp {
			before = mallocs(t, s)
		}
		if err := send(c); err != nil {
			t.Fatal(s.proxy.withLog(err))
		}
	}
	return int((mallocs(t, s)-before)/n + 0.5)
}

// mallocs returns the proxy's total number of heap allocations.
func mallocs(t *testing.T, s *subject) float64 {
	t.Helper()
	res, err := http.Get("http://" + s.admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	found := regexp.MustCompile(`(?m)^go_memstats_mallocs_total (\S+)$`).FindSubmatch(text)
	if err != nil || found == nil {
		t.Fatalf("no go_memstats_mallocs_total: %v\n%s", err, text)
	}
	n, err := strconv.ParseFloat(string(found[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// TestReadme checks that every benchmark result in the README also appears in docs/performance.md.
func TestReadme(t *testing.T) {
	short, long := generated(t, readme), generated(t, page)
	if strings.Count(short, "\n| idemproxy") != 5 {
		t.Errorf("%s should have five rows:\n%s", readme, short)
	}
	for line := range strings.Lines(short) {
		if !strings.Contains(long, line) {
			t.Errorf("%s has a row that is not in %s; run make bench\n%s", readme, page, line)
		}
	}
}

// generated returns the benchmark results in file, which are the text between the begin and end
// markers.
func generated(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile("../" + file)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), begin)
	rest, _, found := strings.Cut(rest, end)
	if !found {
		t.Fatalf("%s has no markers for the benchmark results", file)
	}
	return rest
}
