package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// A Container is a proxy with a memory limit.
type Container struct {
	*Proxy
	cgroup *cgroup // nil if the limit is not enforced
}

// StartInContainer is like [StartReleaseBuild], but limits the proxy to the given memory in bytes,
// as a container would. The test fails if the kernel kills the proxy for exceeding the limit.
//
// It uses a cgroup, which requires root. Without one, it sets only the Go memory limit that the
// proxy would derive from the cgroup, or fails the test if CI=true.
func StartInContainer(t *testing.T, memory int, s Config) *Container {
	t.Helper()
	group, err := newCgroup(t, memory)
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatalf("create a cgroup: %v", err)
		}
		t.Logf("the memory limit is not enforced, because creating a cgroup failed: %v", err)
		s.Env = append(s.Env, "GOMEMLIMIT="+strconv.Itoa(memory*3/4))
		return &Container{Proxy: StartReleaseBuild(t, s)}
	}

	binary, err := ReleaseBinary()
	if err != nil {
		t.Fatal(err)
	}
	// Cached pages are charged to the cgroup that reads them first, and the kernel may have evicted
	// the binary's.
	if _, err := os.ReadFile(binary); err != nil {
		t.Fatal(err)
	}

	s.Binary = filepath.Join(t.TempDir(), "contained")
	quoted := "'" + strings.ReplaceAll(binary, "'", `'\''`) + "'"
	if err := os.WriteFile(s.Binary, fmt.Appendf(nil, "#!/bin/sh\necho $$ >%s/cgroup.procs && exec %s \"$@\"\n", group.dir, quoted), 0o700); err != nil {
		t.Fatal(err)
	}
	return &Container{Proxy: Start(t, s), cgroup: group}
}

// Peak returns the most memory in bytes that the cgroup has used, or 0 without a cgroup.
//
// That includes kernel memory and the cached pages of files that the proxy was the first to read or
// write. It excludes the binary, which is already cached, and the log, which is a pipe.
func (c *Container) Peak(t *testing.T) int {
	if c.cgroup == nil {
		return 0
	}
	return c.cgroup.read(t, c.cgroup.peak, "")
}

// UsageWithoutCache returns the memory in bytes that the cgroup uses now, apart from the page cache
// and TCP buffers, or 0 without a cgroup. It is safe for concurrent use.
func (c *Container) UsageWithoutCache(t *testing.T) int {
	if c.cgroup == nil {
		return 0
	}
	// The cache can grow or shrink between two reads, so subtract the larger of its sizes.
	before := c.cgroup.read(t, "memory.stat", c.cgroup.cacheField)
	usage := c.cgroup.read(t, c.cgroup.usage, "")
	if c.CountsTCPBuffers() {
		usage -= c.cgroup.read(t, "memory.stat", "sock")
	}
	return usage - max(before, c.cgroup.read(t, "memory.stat", c.cgroup.cacheField))
}

// CountsTCPBuffers reports whether Peak includes TCP buffers, as it does with cgroup v2.
func (c *Container) CountsTCPBuffers() bool { return c.cgroup != nil && c.cgroup.peak == cgroupV2.peak }

// A cgroup is a directory of the memory controller, with the names that its version uses.
type cgroup struct {
	dir                        string
	limit, usage, peak, events string // files
	cacheField                 string // in memory.stat
}

var (
	cgroupV1 = cgroup{
		dir: "/sys/fs/cgroup/memory", limit: "memory.limit_in_bytes", usage: "memory.usage_in_bytes",
		peak: "memory.max_usage_in_bytes", events: "memory.oom_control", cacheField: "cache",
	}
	cgroupV2 = cgroup{
		dir: "/sys/fs/cgroup", limit: "memory.max", usage: "memory.current",
		peak: "memory.peak", events: "memory.events", cacheField: "file",
	}
)

// newCgroup creates a cgroup with the given memory limit in bytes, which lasts until the test ends.
func newCgroup(t *testing.T, memory int) (*cgroup, error) {
	g := cgroupV1
	if _, err := os.Stat(g.dir); err != nil {
		g = cgroupV2
		if err := g.write("cgroup.subtree_control", "+memory"); err != nil {
			return nil, err
		}
	}

	g.dir = filepath.Join(g.dir, "idemproxy-e2e-"+NewKey())
	if err := os.Mkdir(g.dir, 0o755); err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = os.Remove(g.dir) })
	if err := g.write(g.limit, strconv.Itoa(memory)); err != nil {
		return nil, err
	}

	// Version 2 includes TCP buffers in the usage. Version 1 counts them separately, once they have
	// a limit.
	separateBuffers := g.write("memory.kmem.tcp.limit_in_bytes", "1T") == nil
	t.Cleanup(func() {
		if separateBuffers {
			t.Logf("peak of TCP buffers, which cgroup v1 does not count: %d MiB", g.read(t, "memory.kmem.tcp.max_usage_in_bytes", "")/MiB)
		}
		if g.read(t, g.events, "oom_kill") > 0 {
			t.Errorf("the kernel killed the proxy for exceeding %d MiB", memory/MiB)
		}
	})
	return &g, nil
}

func (g *cgroup) write(file, value string) error {
	return os.WriteFile(filepath.Join(g.dir, file), []byte(value), 0)
}

// read returns the number in a file, or the number in one of its fields if field is not empty.
func (g *cgroup) read(t *testing.T, file, field string) int {
	text, err := os.ReadFile(filepath.Join(g.dir, file))
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, field); ok {
			if n, err := strconv.Atoi(strings.TrimSpace(value)); err == nil {
				return n
			}
		}
	}
	t.Errorf("read %s %s of the cgroup: got %q and error %v, want a number", file, field, text, err)
	return 0
}
