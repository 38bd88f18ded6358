package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// postgres is a PostgreSQL with more arguments. By default it syncs its disk.
func postgres(args ...string) setup {
	return func(s, _ *server) error {
		initdb, err1 := find("initdb")
		program, err2 := find("postgres")
		isReady, err3 := find("pg_isready")
		owner, err4 := postgresOwner(s.dir)
		if err := errors.Join(err1, err2, err3, err4); err != nil {
			return err
		}
		data := filepath.Join(s.dir, "data")
		cmd := exec.Command(initdb, "-D", data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C")
		cmd.Dir, cmd.SysProcAttr = s.dir, &syscall.SysProcAttr{Credential: owner}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("initdb: %w\n%s", err, out)
		}
		s.as = owner
		s.command = append([]string{
			program, "-D", data, "-p", port(s.addr), "-h", "127.0.0.1", "-c", "unix_socket_directories=",
			"-c", "max_connections=300", // each request that is delivered late keeps one
		}, args...)
		s.ready = func() error { return exec.Command(isReady, "-q", "-h", "127.0.0.1", "-p", port(s.addr)).Run() }
		s.fill = func(ctx context.Context, d time.Duration) error {
			s.mayEnd.Store(true) // PostgreSQL ends when it can't write its WAL
			err := s.refuseWrites(ctx, d)
			s.kill()
			return errors.Join(err, s.start())
		}
		return nil
	}
}

// postgresOwner gives the folder to another user if we are root: PostgreSQL refuses to run as that.
func postgresOwner(dir string) (*syscall.Credential, error) {
	if os.Getuid() != 0 {
		return nil, nil //nolint:nilnil // as ourselves
	}
	for _, name := range []string{"postgres", "nobody"} {
		if u, err := user.Lookup(name); err == nil {
			uid, _ := strconv.Atoi(u.Uid)
			gid, _ := strconv.Atoi(u.Gid)
			return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, os.Chown(dir, uid, gid)
		}
	}
	return nil, errors.New("no user to run PostgreSQL as")
}

// find returns where a program is: Debian keeps PostgreSQL's off PATH.
func find(program string) (string, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		return path, nil
	}
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program); found != nil {
		return slices.Max(found), nil
	}
	return "", fmt.Errorf("%w: scripts/services.sh says how to get it", err)
}
