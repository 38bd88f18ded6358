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

// TestMain lets the test's program start itself as the upstream, as the benchmark does.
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
	t.Run("allocations", func(t *testing.T) { allocations(t, b.subjects[1], b.subjects[2]) })
	if err := b.measure(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := b.report(); err != nil {
		t.Fatal(err)
	}
}

// allocations compares how many objects the program makes for a request with a committed file.
// Times depend on the machine, these numbers don't.
func allocations(t *testing.T, unguarded, memory *subject) {
	const file, tolerance = "testdata/allocations.txt", 2
	got := []int{objects(t, unguarded, (*client).pay), objects(t, memory, (*client).pay), objects(t, memory, (*client).retry)}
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
			t.Fatalf("a request now makes so many objects on the heap:\n%sbench/%s says\n%sIf the change is wanted, run UPDATE_GOLDEN=1 go test ./bench",
				text, file, old)
		}
	}
}

// objects is how many the proxy makes for a request.
func objects(t *testing.T, s *subject, send func(*client) error) int {
	t.Helper()
	c := s.clients[0]
	if err := c.connect(s.proxy.addr, time.Now().Add(5*time.Minute)); err != nil {
		t.Fatal(err)
	}
	defer c.close()
	const warmUp, n = 1000, 8000 // the counter is not exact: over 2,000 requests it was off by three for each
	before := 0.0
	for i := range warmUp + n { // the first ones fill the pools
		if i == warmUp {
			before = made(t, s)
		}
		if err := send(c); err != nil {
			t.Fatal(s.proxy.failed(err))
		}
	}
	return int((made(t, s)-before)/n + 0.5)
}

// made is how many objects the proxy has made since its start.
func made(t *testing.T, s *subject) float64 {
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

// TestReadme: its rows are those of the page.
func TestReadme(t *testing.T) {
	short, long := written(t, readme), written(t, page)
	if strings.Count(short, "\n| idemproxy") != 5 {
		t.Errorf("%s should have five rows:\n%s", readme, short)
	}
	for line := range strings.Lines(short) {
		if !strings.Contains(long, line) {
			t.Errorf("%s says otherwise than %s: run make bench\n%s", readme, page, line)
		}
	}
}

// written is what the tool wrote into a file.
func written(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile("../" + file)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(text), begin)
	rest, _, found := strings.Cut(rest, end)
	if !found {
		t.Fatalf("%s lacks the lines between which the tool writes", file)
	}
	return rest
}
