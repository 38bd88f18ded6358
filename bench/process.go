package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"idemproxy/test/testenv"
)

// A process is something the benchmark started and will stop.
type process struct {
	name string
	addr string // where it serves
	cmd  *exec.Cmd
	log  string // file with what it wrote
	done chan struct{}

	ready time.Duration // from its start until it served
	pids  []int         // it and its children
}

// start runs a command until stop, and waits until it serves. Its output goes to a file.
func start(ctx context.Context, dir, addr string, as *syscall.Credential, serves func() error, command ...string) (*process, error) {
	p := &process{name: filepath.Base(dir), addr: addr, log: filepath.Join(dir, "log"), done: make(chan struct{})}
	log, err := os.Create(p.log)
	if err != nil {
		return nil, fmt.Errorf("make a log: %w", err)
	}
	defer log.Close()
	p.cmd = exec.Command(command[0], command[1:]...)
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr, p.cmd.SysProcAttr = dir, log, log, &syscall.SysProcAttr{Credential: as}
	p.cmd.Env = append(os.Environ(), "HOME="+dir) // Caddy writes there
	began := time.Now()
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", p.name, err)
	}
	go func() {
		_ = p.cmd.Wait() // why it ended is in its log
		close(p.done)
	}()
	for err = serves(); err != nil; err = serves() {
		select {
		case <-p.done:
			return nil, p.failed(errors.New("it ended"))
		case <-ctx.Done():
			p.stop()
			return nil, ctx.Err()
		case <-time.After(5 * time.Millisecond):
		}
		if time.Since(began) > 20*time.Second {
			p.stop()
			return nil, p.failed(err)
		}
	}
	p.ready = time.Since(began)
	p.pids = append(testenv.Children(p.cmd.Process.Pid), p.cmd.Process.Pid)
	return p, nil
}

// listens says whether somebody accepts connections there.
func listens(addr string) func() error {
	return func() error { return testenv.Dial(addr) }
}

// failed says that the process failed, with the end of what it wrote.
func (p *process) failed(err error) error {
	text, _ := os.ReadFile(p.log) // without its log the error is still one
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return fmt.Errorf("%s: %w; its last lines:\n%s", p.name, err, strings.Join(lines[max(0, len(lines)-10):], "\n"))
}

// stop ends the process and waits for it.
func (p *process) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGINT) // PostgreSQL waits for its clients after SIGTERM
	select {
	case <-p.done:
	case <-time.After(10 * time.Second):
		_ = p.cmd.Process.Kill()
		<-p.done
	}
}

// stat is what the kernel says of a process, after its name: state, parent, …
func stat(pid int) ([]string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return nil, err
	}
	return strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:])), nil
}

// processorTime is what the process has used so far, its threads and children and the kernel
// for them, to a hundredth of a second.
func (p *process) processorTime() (time.Duration, error) {
	var ticks int64
	for _, pid := range p.pids {
		fields, err := stat(pid)
		if err != nil {
			return 0, fmt.Errorf("processor time of %s: %w", p.name, err)
		}
		user, err1 := strconv.ParseInt(fields[11], 10, 64)
		system, err2 := strconv.ParseInt(fields[12], 10, 64)
		if err := errors.Join(err1, err2); err != nil {
			return 0, fmt.Errorf("processor time of %s: %w", p.name, err)
		}
		ticks += user + system
	}
	return time.Duration(ticks) * 10 * time.Millisecond, nil // USER_HZ is 100 on Linux
}

// memory is the resident memory of the process and its children in MiB: VmRSS, or VmHWM for the peak.
func (p *process) memory(field string) (mib float64, err error) {
	for _, pid := range p.pids {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err != nil {
			return 0, fmt.Errorf("memory of %s: %w", p.name, err)
		}
		found := regexp.MustCompile(field + `:\s+(\d+) kB`).FindSubmatch(text)
		if found == nil {
			return 0, fmt.Errorf("memory of %s: no %s", p.name, field)
		}
		kib, _ := strconv.ParseFloat(string(found[1]), 64)
		mib += kib / 1024
	}
	return mib, nil
}
