package main

import (
	"cmp"
	"context"
	"path/filepath"
	"syscall"
	"time"

	"idemproxy/test/support/testenv"
)

// A process is a child process of the benchmark.
type process struct {
	*testenv.Process
	name string
	addr string // listen address

	ready time.Duration // startup time, until the first successful readiness check
}

// start runs command in the background and waits until it is ready, which serves reports by
// returning nil. If cred is not nil, the command runs as that user. Its output goes to a log file
// in dir.
func start(ctx context.Context, dir, addr string, cred *syscall.Credential, serves func() error, command ...string) (*process, error) {
	cmd := testenv.Command(command[0], command[1:]...)
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: cred}
	cmd.Env = append(cmd.Env, "HOME="+dir) // Caddy writes to its home directory
	began := time.Now()
	started, err := testenv.SpawnToFile(cmd, testenv.LogFile(filepath.Join(dir, "log")))
	if err != nil {
		return nil, err
	}
	p := &process{Process: started, name: filepath.Base(dir), addr: addr}
	if err := cmp.Or(p.Await(serves), ctx.Err()); err != nil {
		p.stop()
		return nil, err
	}
	p.ready = time.Since(began)
	return p, nil
}

// stop interrupts the process and waits for it to exit, killing it after 10 seconds.
func (p *process) stop() {
	// not SIGTERM, which makes PostgreSQL wait for its clients to disconnect
	p.Stop(syscall.SIGINT, 10*time.Second)
}
