package limits

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
)

// startInCgroup is like harness.StartReleaseBuild, but simulates a container by running the proxy
// in a cgroup with the given memory limit in bytes.
func startInCgroup(t *testing.T, memory int, s harness.Config) *harness.Proxy {
	t.Helper()
	cgroup, err := newCgroup(t, memory)
	if err != nil {
		message := "NOT TESTED: the container memory limit test requires root and writable cgroups: " + err.Error()
		if os.Getenv("CI") == "true" {
			t.Fatal(message)
		}
		t.Skip(message)
	}
	binary, err := harness.ReleaseBinary()
	if err != nil {
		t.Fatal(err)
	}
	s.Binary = filepath.Join(t.TempDir(), "contained")
	if err := os.WriteFile(s.Binary, fmt.Appendf(nil, "#!/bin/sh\necho $$ >%s/cgroup.procs && exec %s \"$@\"\n", cgroup, binary), 0o700); err != nil {
		t.Fatal(err)
	}
	return harness.Start(t, s)
}

// newCgroup creates a cgroup (v2 or v1) with the given memory limit in bytes and returns its path.
func newCgroup(t *testing.T, memory int) (string, error) {
	parent, limit := "/sys/fs/cgroup", "memory.max"
	if _, err := os.Stat(parent + "/memory"); err == nil {
		parent, limit = parent+"/memory", "memory.limit_in_bytes"
	} else if err := os.WriteFile(parent+"/cgroup.subtree_control", []byte("+memory"), 0); err != nil {
		return "", err
	}
	cgroup := filepath.Join(parent, "idemproxy-e2e-"+harness.NewKey())
	if err := os.Mkdir(cgroup, 0o755); err != nil {
		return "", err
	}
	t.Cleanup(func() { _ = os.Remove(cgroup) })
	return cgroup, os.WriteFile(filepath.Join(cgroup, limit), []byte(strconv.Itoa(memory)), 0)
}

// TestBoundedMemoryInSmallContainer verifies that a proxy limited to 128 MiB survives 110
// concurrent uploads of 1 MB, and that rejected uploads succeed when they are retried.
func TestBoundedMemoryInSmallContainer(t *testing.T) {
	const clients, size = 110, 1_000_000
	up := harness.NewUpstream(t, harness.Created)
	p := startInCgroup(t, 128*harness.MiB, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	requests, conns := make([]harness.Request, clients), make([]*harness.Conn, clients)
	forEachConn := func(do func(c *harness.Conn, sent []byte)) {
		var wg sync.WaitGroup
		for i, c := range conns {
			wg.Go(func() { do(c, requests[i].Bytes()) })
		}
		wg.Wait()
	}
	for i := range conns {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", size), Header: []string{"Connection: close"}}
		conns[i] = p.Dial(t)
	}
	// Write errors are expected on connections whose requests have already been rejected.
	forEachConn(func(c *harness.Conn, sent []byte) { _, _ = c.Write(sent[:len(sent)-1]) })
	forEachConn(func(c *harness.Conn, sent []byte) {
		_, _ = c.Write(sent[len(sent)-1:])
		_, _ = io.Copy(io.Discard, c)
	})
	for _, req := range requests {
		if res := p.Send(t, req); res.Status != 201 {
			t.Fatalf("got status %d, want 201", res.Status)
		}
	}
	up.WantExecutions(t, clients)
	t.Logf("peak memory: %d KiB", p.MemoryKiB(t, "VmHWM"))
}
