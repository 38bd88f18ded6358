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

// startContained is startPlain in a container's bounds: a cgroup with so much memory.
func startContained(t *testing.T, memory int, s harness.Config) *harness.Proxy {
	t.Helper()
	cgroup, err := newCgroup(t, memory)
	if err != nil {
		message := "NOT TESTED: the proxy in a small container. It takes root and cgroups that can be written: " + err.Error()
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

// newCgroup makes a cgroup, of version 2 or 1.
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

// A container of 128 MiB lives through 110 clients who upload 1 MB each at the same time. Those
// for whom there is no room come again.
func TestBoundedMemoryOfASmallContainer(t *testing.T) {
	const clients, size = 110, 1_000_000
	up := harness.NewUpstream(t, harness.Created)
	p := startContained(t, 128*harness.MiB, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	requests, conns := make([]harness.Request, clients), make([]*harness.Conn, clients)
	together := func(do func(c *harness.Conn, sent []byte)) {
		var all sync.WaitGroup
		for i, c := range conns {
			all.Go(func() { do(c, requests[i].Bytes()) })
		}
		all.Wait()
	}
	for i := range conns {
		requests[i] = harness.Request{Key: harness.NewKey(), Body: strings.Repeat("x", size), Header: []string{"Connection: close"}}
		conns[i] = p.Dial(t)
	}
	// Writing fails for those who are refused meanwhile.
	together(func(c *harness.Conn, sent []byte) { _, _ = c.Write(sent[:len(sent)-1]) })
	together(func(c *harness.Conn, sent []byte) {
		_, _ = c.Write(sent[len(sent)-1:])
		_, _ = io.Copy(io.Discard, c)
	})
	for _, req := range requests {
		if res := p.Send(t, req); res.Status != 201 {
			t.Fatalf("status %d", res.Status)
		}
	}
	up.WantExecutions(t, clients)
	t.Logf("at most %d KiB", p.MemoryKiB(t, "VmHWM"))
}
