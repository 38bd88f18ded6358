package e2e

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// startContained is startPlain in a container's bounds: a cgroup with so much memory.
func startContained(t *testing.T, memory int, s setup) *proxy {
	t.Helper()
	cgroup, err := newCgroup(t, memory)
	if err != nil {
		message := "NOT TESTED: the proxy in a small container. It takes root and cgroups that can be written: " + err.Error()
		if os.Getenv("CI") == "true" {
			t.Fatal(message)
		}
		t.Skip(message)
	}
	binary, err := plainBinary()
	if err != nil {
		t.Fatal(err)
	}
	s.binary = filepath.Join(t.TempDir(), "contained")
	if err := os.WriteFile(s.binary, fmt.Appendf(nil, "#!/bin/sh\necho $$ >%s/cgroup.procs && exec %s \"$@\"\n", cgroup, binary), 0o700); err != nil {
		t.Fatal(err)
	}
	return start(t, s)
}

// newCgroup makes a cgroup, of version 2 or 1.
func newCgroup(t *testing.T, memory int) (string, error) {
	parent, limit := "/sys/fs/cgroup", "memory.max"
	if _, err := os.Stat(parent + "/memory"); err == nil {
		parent, limit = parent+"/memory", "memory.limit_in_bytes"
	} else if err := os.WriteFile(parent+"/cgroup.subtree_control", []byte("+memory"), 0); err != nil {
		return "", err
	}
	cgroup := filepath.Join(parent, "idemproxy-e2e-"+newKey())
	if err := os.Mkdir(cgroup, 0o755); err != nil {
		return "", err
	}
	t.Cleanup(func() { _ = os.Remove(cgroup) })
	return cgroup, os.WriteFile(filepath.Join(cgroup, limit), []byte(itoa(memory)), 0)
}

// A container of 128 MiB lives through 110 clients who upload 1 MB each at the same time. Those
// for whom there is no room come again.
func TestBoundedMemoryOfASmallContainer(t *testing.T) {
	const clients, size = 110, 1_000_000
	up := newUpstream(t, created)
	p := startContained(t, 128*mebibyte, setup{store: memory(), upstream: up.url, routes: payments})
	requests, conns := make([]request, clients), make([]*client, clients)
	together := func(do func(c *client, sent []byte)) {
		var all sync.WaitGroup
		for i, c := range conns {
			all.Go(func() { do(c, requests[i].bytes()) })
		}
		all.Wait()
	}
	for i := range conns {
		requests[i] = request{key: newKey(), body: strings.Repeat("x", size), header: []string{"Connection: close"}}
		conns[i] = p.dial(t)
	}
	// Writing fails for those who are refused meanwhile.
	together(func(c *client, sent []byte) { _, _ = c.Write(sent[:len(sent)-1]) })
	together(func(c *client, sent []byte) {
		_, _ = c.Write(sent[len(sent)-1:])
		_, _ = io.Copy(io.Discard, c)
	})
	for _, req := range requests {
		if res := p.send(t, req); res.status != 201 {
			t.Fatalf("status %d", res.status)
		}
	}
	up.saw(t, clients)
	t.Logf("at most %d KiB", p.memory(t, "VmHWM"))
}
