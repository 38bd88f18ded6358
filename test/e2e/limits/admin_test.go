package limits

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestAdminPortUsesLittleMemory(t *testing.T) {
	const connections, maxGrowthMiB = 2000, 90
	for name, request := range map[string]string{
		"idle after a long URL": "GET /healthz?" + strings.Repeat("x", 60_000) + " HTTP/1.1\r\nHost: a\r\n\r\n",
		"unfinished, too long":  "GET /healthz?" + strings.Repeat("x", 60_000),
		"unfinished, just fits": "GET /healthz?" + strings.Repeat("x", 7000) + " HTTP/1.1\r\n" + strings.Repeat("A: b\r\n", 48),
	} {
		t.Run(name, func(t *testing.T) {
			p := harness.StartReleaseBuild(t, harness.Config{
				Store: harness.MemoryStore(), UpstreamURL: harness.NewUpstream(t, harness.Created).URL, Routes: harness.PaymentsRoute,
				Server: "read_header_timeout: 4m", Env: []string{"GOMEMLIMIT=96MiB"},
			})
			before := p.MemoryKiB(t, "VmHWM")
			for i := range connections {
				c, err := harness.Dial(p.AdminAddr)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_, _ = c.Write([]byte(request)) // the proxy may have rejected the request already
				if i%100 == 99 {
					p.AwaitReady() // lets the proxy catch up
				}
			}
			p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
			growth := (p.MemoryKiB(t, "VmHWM") - before) >> 10
			t.Logf("%d connections took %d MiB", connections, growth)
			if growth > maxGrowthMiB {
				t.Errorf("the memory grew by %d MiB, want at most %d", growth, maxGrowthMiB)
			}
		})
	}
}

func TestAdminPortLimitsHeaders(t *testing.T) {
	t.Parallel()
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
	var many []string
	for i := range 51 {
		many = append(many, fmt.Sprint("X-", i, ": 1"))
	}
	for _, tc := range []struct {
		name, target string
		header       []string
		want         int
	}{
		{"scraper with a large token", "/metrics", []string{"Authorization: Bearer " + strings.Repeat("x", 6000), "Accept: text/plain"}, 200},
		{"kubelet behind a mesh", "/readyz", append(many[:30:30], "User-Agent: kube-probe/1.34", "Connection: close"), 200},
		{"too large", "/healthz", []string{"Authorization: Bearer " + strings.Repeat("x", 9000)}, 431},
		{"too many", "/healthz", many, 431},
	} {
		res, err := harness.RoundTrip(p.AdminAddr, harness.Request{Method: "GET", Target: tc.target, Header: tc.header})
		if err != nil {
			t.Fatalf("%s: %v", tc.name, err)
		}
		if res.Status != tc.want || res.Get("Connection") != "close" {
			t.Errorf("%s: got status %d with Connection %q, want %d and close", tc.name, res.Status, res.Get("Connection"), tc.want)
		}
	}
}
