package testenv

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"
)

// CPUTime returns the user and system CPU time of the process and its children, including the
// children that have exited. It requires Linux.
func (p *Process) CPUTime() (time.Duration, error) {
	pid := p.Cmd.Process.Pid
	fields := statFields(fmt.Sprintf("/proc/%d/stat", pid))
	if len(fields) == 0 {
		return 0, fmt.Errorf("CPU time of %v: the process is not in /proc", p.Cmd)
	}
	total, err1 := cpuClock(pid)
	user, err2 := strconv.ParseInt(fields[13], 10, 64)   // cutime
	system, err3 := strconv.ParseInt(fields[14], 10, 64) // cstime
	if err := errors.Join(err1, err2, err3); err != nil {
		return 0, fmt.Errorf("CPU time of %v: %w", p.Cmd, err)
	}
	for _, child := range Children(pid) {
		d, _ := cpuClock(child) // zero if the child has just exited
		total += d
	}
	return total + time.Duration(user+system)*10*time.Millisecond, nil // USER_HZ is 100 on Linux
}

// CPUTime is like [Process.CPUTime], for a running server.
func (d *daemon) CPUTime() (time.Duration, error) { return d.process.CPUTime() }

// Memory returns the resident memory of the process and its children, in MiB. Set field to "VmRSS"
// for current usage or "VmHWM" for peak usage. It requires Linux.
func (p *Process) Memory(field string) (mib float64, err error) {
	for _, pid := range append(Children(p.Cmd.Process.Pid), p.Cmd.Process.Pid) {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, fmt.Errorf("memory of %v: %w", p.Cmd, err)
		}
		found := regexp.MustCompile(field + `:\s+(\d+) kB`).FindSubmatch(text)
		if found == nil {
			return 0, fmt.Errorf("memory of %v: no %s", p.Cmd, field)
		}
		kib, _ := strconv.ParseFloat(string(found[1]), 64)
		mib += kib / 1024
	}
	return mib, nil
}
