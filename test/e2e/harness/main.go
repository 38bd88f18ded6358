package harness

import (
	"context"
	"debug/buildinfo"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

// Suite holds the files that a package's tests share. [Main] initializes it.
var Suite struct {
	Dir    string // temporary directory
	Binary string // path of the idemproxy binary
}

// Main runs a suite's tests against [testenv.Binary] and exits. It runs no tests with -short, or in
// a plain `go test`; see [testenv.ExitUnlessSuite].
func Main(m *testing.M) {
	testenv.ExitUnlessSuite(m)
	MainWithoutSuite(m)
}

// MainWithoutSuite is like [Main], for the tests that `make test` and a plain `go test` run too.
func MainWithoutSuite(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		fmt.Println("skipping end-to-end tests in short mode")
		return
	}
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		// Raise the parallelism because most tests spend their time waiting. CPU-bound tests don't
		// call t.Parallel, since running them concurrently would cause other tests to time out.
		_ = f.Value.Set("16")
	}
	// The go command doesn't know that these tests depend on the binary, so it would report a
	// cached pass after the program has changed. It caches nothing if a test writes no log of its
	// inputs.
	if err := flag.Set("test.testlogfile", ""); err != nil {
		os.Exit(fail(err))
	}
	os.Exit(run(m))
}

func run(m *testing.M) int {
	redis.SetLogger(discardLogger{})
	var err error
	if Suite.Dir, err = os.MkdirTemp("", "idemproxy-e2e-"); err != nil {
		return fail(err)
	}
	defer os.RemoveAll(Suite.Dir)
	if Suite.Binary, err = testenv.Binary(); err != nil {
		return fail(err)
	}
	defer sharedRedis.close()
	defer sharedPostgres.close()
	return m.Run()
}

type server interface {
	URL() string
	Close()
}

// A sharedServer is a server that is shared by a package's tests and started on first use.
type sharedServer struct {
	launch func() (server, error)
	once   sync.Once
	server server
	err    error
}

var (
	sharedRedis    = &sharedServer{launch: func() (server, error) { return testenv.LaunchRedis() }}
	sharedPostgres = &sharedServer{launch: func() (server, error) { return testenv.LaunchPostgres("max_connections=500") }}
)

// sharedURL returns the URL in the named environment variable. If the variable is unset, sharedURL
// returns the URL of s, starting the server if necessary. In that case, the named program must be
// installed.
func sharedURL(t *testing.T, variable, program string, s *sharedServer) string {
	t.Helper()
	if url := os.Getenv(variable); url != "" {
		return url
	}
	testenv.RequireProgram(t, program)
	s.once.Do(func() { s.server, s.err = s.launch() })
	if s.err != nil {
		t.Fatal(s.err)
	}
	return s.server.URL()
}

func (s *sharedServer) close() {
	if s.server != nil && s.err == nil {
		s.server.Close()
	}
}

func fail(err error) int {
	fmt.Fprintln(os.Stderr, "e2e:", err)
	return 1
}

// ReleaseBinary returns the path of a binary without the race detector, which greatly increases
// memory use. It builds one, unless Suite.Binary was built like a release.
var ReleaseBinary = sync.OnceValues(func() (string, error) {
	if info, err := buildinfo.ReadFile(Suite.Binary); err == nil &&
		slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "0"}) &&
		!slices.Contains(info.Settings, debug.BuildSetting{Key: "-cover", Value: "true"}) {
		return Suite.Binary, nil
	}
	binary := filepath.Join(Suite.Dir, "plain")
	return binary, testenv.Build(context.Background(), binary)
})
