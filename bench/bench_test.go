package main

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

// TestMain lets the test binary re-execute itself as the upstream or the bare proxy.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		main()
		return
	}
	testenv.ExitUnlessSuite(m)
	os.Exit(m.Run())
}

func TestBench(t *testing.T) {
	testenv.SkipShort(t, "builds the program")
	testenv.RequireProgram(t, "redis-server")
	b, err := parse([]string{"-only", "unguarded,memory,redis,redis-reconcile", "-detail", "-rounds", "1", "-time", "100ms", "-records", strconv.Itoa(serverSample / 4)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.stop)
	if err := b.prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Run("allocations", func(t *testing.T) { checkAllocations(t, b) })
	if err := b.measure(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Run("storage", func(t *testing.T) { checkStorage(t, b.find("redis")) })
	if err := b.report(); err != nil {
		t.Fatal(err)
	}
}

// checkStorage checks the bytes per key in Redis against the limit for each response.
func checkStorage(t *testing.T, redis *subject) {
	// Redis rounds a value up to its allocator's next size class, so a few more bytes can add a
	// fifth. This test stores far fewer keys than the benchmark, and has measured up to 15 bytes
	// more per key.
	limits := map[*response]float64{minimal: 515, express: 700, rails: 900, payment: 1300, webhook: 270}
	for _, r := range responses {
		f := redis.footprints[r]
		t.Logf("%s, %d-byte body: %.0f bytes per key", r.title, f.body, f.bytesPerKey)
		if f.bytesPerKey <= 0 || f.bytesPerKey > limits[r] {
			t.Errorf("%s: got %.0f bytes per key, want 1 to %.0f", r.title, f.bytesPerKey, limits[r])
		}
	}
}

// checkAllocations compares the heap allocations per request with a golden file. Unlike timings,
// these counts hardly depend on the machine. The tolerance covers the proxy's periodic tasks, which
// added up to three allocations per request on an overloaded machine.
func checkAllocations(t *testing.T, b *bench) {
	const file, tolerance = "testdata/allocations.txt", 5
	got := []int{
		allocsPerRequest(t, b.find("unguarded"), (*client).pay),
		allocsPerRequest(t, b.find("memory"), (*client).pay),
		allocsPerRequest(t, b.find("memory"), (*client).retry),
		allocsPerRequest(t, b.find("redis"), (*client).pay),
	}
	const format = "not guarded: %d\nfirst request: %d\nretry: %d\nfirst request with Redis: %d\n"
	text := fmt.Sprintf(format, got[0], got[1], got[2], got[3])
	if os.Getenv("UPDATE_GOLDEN") != "" {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	want := make([]int, len(got))
	if _, err := fmt.Sscanf(string(old), format, &want[0], &want[1], &want[2], &want[3]); err != nil {
		t.Fatalf("bench/%s: %v", file, err)
	}
	for i := range got {
		if got[i] < want[i]-tolerance || got[i] > want[i]+tolerance {
			t.Fatalf("heap allocations per request changed; got\n%swant (bench/%s)\n%sIf this is intended, run UPDATE_GOLDEN=1 make test SUITE=bench",
				text, file, old)
		}
	}
}

// allocsPerRequest returns the proxy's average number of heap allocations per request.
func allocsPerRequest(t *testing.T, s *subject, send func(*client) error) int {
	t.Helper()
	keepUpstreamBusy(t, s)
	c := s.clients[0]
	if err := c.connect(s.proxy.addr, time.Now().Add(5*time.Minute)); err != nil {
		t.Fatal(err)
	}
	defer c.close()
	// A background scan of the keys adds allocations, and on a busy machine it runs during most
	// windows. The counter is also inexact, so use the second lowest of several averages.
	const windows, n = 7, 1500
	averages := make([]float64, windows)
	for i := range averages {
		before := mallocs(t, s)
		for range n {
			if err := send(c); err != nil {
				t.Fatal(s.proxy.WithLog(err))
			}
		}
		averages[i] = (mallocs(t, s) - before) / n
	}
	t.Logf("%s: %.1f", s.name, averages)
	slices.Sort(averages)
	return int(averages[1] + 0.5)
}

// keepUpstreamBusy holds requests open until the test ends, which makes the proxy reuse its
// upstream connections. With light traffic it opens new ones, so the allocation count would depend
// on the machine's speed.
func keepUpstreamBusy(t *testing.T, s *subject) {
	t.Helper()
	for _, c := range newClients(plain + "?" + hangQuery)[:16] {
		if err := c.connect(s.proxy.addr, time.Time{}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.close)
		if _, err := c.conn.Write(c.request); err != nil {
			t.Fatal(err)
		}
	}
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

func TestDocuments(t *testing.T) {
	if err := checkMarkers(".."); err != nil {
		t.Fatal(err)
	}
	_, short, _, _ := cut("../"+readme, "summary")
	_, long, _, _ := cut("../"+page, "summary")
	_, throughput, _, _ := cut("../"+details, "throughput")
	if short != "\n"+excerpt(long, throughput)+"\n" || strings.Contains(short, "?") {
		t.Errorf("%s should have an excerpt of the tables in %s and %s; run make bench\n%s", readme, page, details, short)
	}
}

// The relay must keep reading while replies are delayed, or it would limit throughput.
func TestRelayReadsAhead(t *testing.T) {
	srcReader, src := io.Pipe()
	dst, dstWriter := io.Pipe()
	go func() { dstWriter.CloseWithError(copyDelayed(dstWriter, srcReader, relayDelay)) }()
	var want []byte
	for i := range byte(100) { // nothing reads dst yet, so this would block without read-ahead
		want = append(want, i)
		_, _ = src.Write([]byte{i})
	}
	_ = src.Close()
	if got, err := io.ReadAll(dst); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

// In an open loop, slow responses must not reduce the number of requests.
func TestPaceOmitsNothing(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("requires Linux")
	}
	self := &process{Process: &testenv.Process{Cmd: &exec.Cmd{Process: &os.Process{Pid: os.Getpid()}}}}
	l := load{&subject{proxy: self}, []*client{{}}}
	var f samples
	if err := l.pace(t.Context(), 20*time.Second/pacedRate, func(*client) error { time.Sleep(5 * time.Second / pacedRate); return nil }, &f); err != nil {
		t.Fatal(err)
	}
	if got := len(f.latencies[0]); got != 20 {
		t.Errorf("got %d requests, want 20 although the only client is too slow for the rate", got)
	}
}

func TestOneSlowRoundDoesNotSetLatency(t *testing.T) {
	var f samples
	for _, d := range []time.Duration{time.Second, time.Minute, 2 * time.Second} {
		f.latencies = append(f.latencies, slices.Repeat([]time.Duration{d}, 100))
	}
	if got := f.percentile(99); got != 2 {
		t.Errorf("got a p99 of %v s, want 2 s", got)
	}
}

func TestCompare(t *testing.T) {
	for _, test := range []struct {
		values []float64
		want   string
	}{
		{[]float64{90, 90, 90, 90, 90}, "× 0.90 too few rounds"},
		{[]float64{99, 80, 90, 90, 90, 90}, "× 0.90 (0.80 to 0.99) **slower**"},
		{[]float64{101, 80, 90, 90, 90, 90}, "× 0.90 (0.80 to 1.01) within noise"},
		{[]float64{50, 60, 102, 110, 110, 110, 110, 110, 110, 120, 200, 300}, "× 1.10 (1.02 to 1.20) faster"},
	} {
		c := compare(test.values, slices.Repeat([]float64{100}, len(test.values)))
		if got := c.String() + " " + c.result(); got != test.want {
			t.Errorf("%v: got %q, want %q", test.values, got, test.want)
		}
	}
}

func TestBaselinesAreShuffled(t *testing.T) {
	b := bench{subjects: withBaselines([]*subject{{name: "memory"}}, []string{"a", "b"})}
	orders := map[string]bool{}
	for range 1000 {
		var programs []string
		for _, s := range b.order() {
			programs = append(programs, s.program)
		}
		orders[fmt.Sprintf("%q", programs)] = true
	}
	if len(orders) != 6 {
		t.Errorf("got the orders %v, want all 6", orders)
	}
}

func TestSizing(t *testing.T) {
	c := cost{proxyCPU: 125e-6, storeCPU: 30e-6, bytes: 512}
	for _, test := range []struct{ got, want string }{
		{formatCount(c.instances(100)), "2"},
		{formatCount(c.instances(million)), "125"},
		{c.redisNodes(100, 24*time.Hour), "4.1 GiB, 1 master"},
		{c.redisNodes(20_000, time.Minute), "586 MiB, Cluster of 3 masters"},   // limited by CPU
		{c.redisNodes(10_000, 24*time.Hour), "412 GiB, Cluster of 13 masters"}, // limited by memory
		{c.redisNodes(million, 24*time.Hour), "40 TiB, **too large for one Cluster**"},
		{c.postgresNodes(10_000, time.Hour), "17 GiB, 1 primary"},
		{c.postgresNodes(million, time.Hour), "1.7 TiB, **too large for one primary**"},
	} {
		if test.got != test.want {
			t.Errorf("got %q, want %q", test.got, test.want)
		}
	}
}
