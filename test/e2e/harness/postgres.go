package harness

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
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
)

// A PostgresServer is a PostgreSQL with its data in a folder of its own. It does not sync
// its disk: it is fast, and survives being killed but no power cut. The one that tests share may
// be somebody else's: then it is a URL.
type PostgresServer struct {
	URL   string
	bin   string // the folder of initdb and postgres
	Dir   string
	Port  int
	owner *syscall.Credential // PostgreSQL refuses to run as root
	cmd   *exec.Cmd
	ended chan struct{}
}

// startPostgres makes one. Its error is exec.ErrNotFound on a machine without PostgreSQL.
func startPostgres(settings ...string) (*PostgresServer, error) {
	initdb := func(s *PostgresServer) *exec.Cmd {
		return s.Command("initdb", "-D", s.DataDir(), "-U", "postgres", "-A", "trust", "-N", "-E", "UTF8", "--locale=C")
	}
	return newPostgres(initdb, settings...)
}

// newPostgres starts a server on data that a command makes.
func newPostgres(prepare func(*PostgresServer) *exec.Cmd, settings ...string) (*PostgresServer, error) {
	bin, err := postgresBin()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("/tmp", "idemproxy-e2e-postgres-") // its owner may not come into the tests' own
	if err != nil {
		return nil, err
	}
	s := &PostgresServer{bin: bin, Dir: dir, Port: FreePort()}
	s.URL = "postgres://postgres@" + s.Addr() + "/postgres?sslmode=disable"
	if err = s.prepare(prepare); err == nil {
		err = s.run(settings...)
	}
	if err != nil {
		s.remove()
		return nil, fmt.Errorf("start PostgreSQL: %w", err)
	}
	return s, nil
}

// postgresBin finds PostgreSQL's programs, which Debian keeps off PATH.
func postgresBin() (string, error) {
	if path, err := exec.LookPath("initdb"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err == nil {
			return filepath.Dir(path), nil
		}
	}
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		return "", fmt.Errorf("initdb: %w", exec.ErrNotFound)
	}
	return filepath.Dir(slices.Max(found)), nil
}

// prepare makes the data of a new server.
func (s *PostgresServer) prepare(how func(*PostgresServer) *exec.Cmd) error {
	if os.Getuid() == 0 {
		if err := s.disown(); err != nil {
			return err
		}
	}
	cmd := how(s)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd.Path, err, out)
	}
	return nil
}

// disown gives the folder to an ordinary user, as whom the server runs.
func (s *PostgresServer) disown() error {
	for _, name := range []string{"postgres", "nobody"} {
		u, err := user.Lookup(name)
		if err != nil {
			continue
		}
		uid, _ := strconv.Atoi(u.Uid)
		gid, _ := strconv.Atoi(u.Gid)
		s.owner = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		return os.Chown(s.Dir, uid, gid)
	}
	return errors.New("no user to run it as")
}

func (s *PostgresServer) DataDir() string { return filepath.Join(s.Dir, "data") }

func (s *PostgresServer) Addr() string { return LocalAddr(s.Port) }

func (s *PostgresServer) Command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(s.bin, name), args...)
	cmd.Dir = s.Dir
	cmd.SysProcAttr = ChildAttr()
	cmd.SysProcAttr.Credential = s.owner
	return cmd
}

// run starts the server with these settings and waits until it responds.
func (s *PostgresServer) run(settings ...string) error {
	args := []string{"-D", s.DataDir(), "-p", strconv.Itoa(s.Port), "-h", "127.0.0.1"}
	for _, setting := range append([]string{
		"unix_socket_directories=", "fsync=off", "full_page_writes=off", "shared_buffers=32MB", "max_connections=500",
	}, settings...) {
		args = append(args, "-c", setting)
	}
	log, err := os.OpenFile(filepath.Join(s.Dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	s.cmd, s.ended = s.Command("postgres", args...), make(chan struct{})
	s.cmd.Stdout, s.cmd.Stderr = log, log
	if err := s.cmd.Start(); err != nil {
		return err
	}
	go func(cmd *exec.Cmd, ended chan struct{}) {
		_ = cmd.Wait()
		close(ended)
	}(s.cmd, s.ended)
	return s.await()
}

func (s *PostgresServer) await() (err error) {
	Poll(func() bool {
		err = s.WithConn(func(context.Context, *pgx.Conn) error { return nil })
		select {
		case <-s.ended:
			return true
		default:
			return err == nil
		}
	})
	if err == nil {
		return nil
	}
	text, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
	return fmt.Errorf("%w\n%s", err, Tail(string(text), 4000))
}

// WithConn does something with a connection to the server.
func (s *PostgresServer) WithConn(do func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.URL)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return do(ctx, conn)
}

// Exec runs SQL that must succeed.
func (s *PostgresServer) Exec(t *testing.T, sql string, args ...any) {
	t.Helper()
	err := s.WithConn(func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql, args...)
		return err
	})
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
}

// QueryStrings runs SQL that returns one text in each row.
func (s *PostgresServer) QueryStrings(t *testing.T, sql string, args ...any) (all []string) {
	t.Helper()
	err := s.WithConn(func(ctx context.Context, conn *pgx.Conn) error {
		rows, err := conn.Query(ctx, sql, args...)
		if err == nil {
			all, err = pgx.CollectRows(rows, pgx.RowTo[string])
		}
		return err
	})
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return all
}

// end tells the server to end, and waits.
func (s *PostgresServer) end(how syscall.Signal) {
	if s.cmd == nil || s.cmd.Process == nil {
		return
	}
	_ = s.cmd.Process.Signal(how)
	<-s.ended
	s.cmd = nil
}

// remove ends a server of ours, and nothing is left of it.
func (s *PostgresServer) remove() {
	s.end(syscall.SIGQUIT)
	if s.Dir != "" {
		os.RemoveAll(s.Dir)
	}
}

// processes are the server's: PostgreSQL has one for each connection, in sessions of their
// own, so that no signal reaches them all.
func (s *PostgresServer) processes() []int {
	parent := s.cmd.Process.Pid
	all := []int{parent}
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range stats {
		text, _ := os.ReadFile(file)
		head, rest, _ := strings.Cut(string(text), " (")
		fields := strings.Fields(rest[strings.LastIndexByte(rest, ')')+1:])
		if len(fields) > 1 && fields[1] == strconv.Itoa(parent) {
			pid, _ := strconv.Atoi(head)
			all = append(all, pid)
		}
	}
	return all
}

// SharedPostgres skips a test on a machine without PostgreSQL. In CI TestMain has failed
// already.
func SharedPostgres(t *testing.T) *PostgresServer {
	t.Helper()
	if Suite.postgres == nil {
		t.Skip("no PostgreSQL: scripts/services.sh says how to get one")
	}
	return Suite.postgres
}

// A PostgresProcess is a PostgreSQL of one test, to be maltreated.
type PostgresProcess struct {
	*PostgresServer
	t *testing.T
}

func StartPostgres(t *testing.T, settings ...string) *PostgresProcess {
	t.Helper()
	if _, err := postgresBin(); err != nil && os.Getenv("CI") == "" {
		t.Skip(err)
	}
	s, err := startPostgres(settings...)
	return ownPostgres(t, s, err)
}

// StartPostgresStandby starts a standby that has everything before its primary says that it is done.
func StartPostgresStandby(t *testing.T, primary *PostgresProcess) *PostgresProcess {
	t.Helper()
	primary.end(syscall.SIGINT) // so that its files can be copied
	copied := func(s *PostgresServer) *exec.Cmd {
		cmd := s.Command("sh", "-c", `cp -a "$0" data && touch data/standby.signal`, primary.DataDir())
		cmd.Path = "/bin/sh"
		return cmd
	}
	s, err := newPostgres(copied, "wal_retrieve_retry_interval=100ms", fmt.Sprintf("primary_conninfo=host=127.0.0.1 port=%d user=postgres", primary.Port))
	primary.Start()
	standby := ownPostgres(t, s, err)
	primary.Exec(t, "ALTER SYSTEM SET synchronous_standby_names = '*'")
	primary.Exec(t, "SELECT pg_reload_conf()")
	Eventually(t, "in step with its primary", func() bool {
		return len(primary.QueryStrings(t, "SELECT application_name FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')")) == 1
	})
	return standby
}

// ownPostgres makes a server one of this test.
func ownPostgres(t *testing.T, s *PostgresServer, err error) *PostgresProcess {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	p := &PostgresProcess{s, t}
	t.Cleanup(func() {
		p.Resume()
		s.remove()
	})
	return p
}

func (p *PostgresProcess) Start(settings ...string) {
	p.t.Helper()
	if err := p.run(settings...); err != nil {
		p.t.Fatal(err)
	}
}

// Kill ends all its processes at once, as a crash does.
func (p *PostgresProcess) Kill() { p.end(syscall.SIGQUIT) }

// Pause stops it without ending it: the kernel still accepts, nobody responds.
func (p *PostgresProcess) Pause()  { p.signal(syscall.SIGSTOP) }
func (p *PostgresProcess) Resume() { p.signal(syscall.SIGCONT) }

func (p *PostgresProcess) signal(s syscall.Signal) {
	if p.cmd == nil {
		return
	}
	for _, pid := range p.processes() {
		_ = syscall.Kill(pid, s)
	}
}
