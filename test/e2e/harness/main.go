package harness

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"
)

// Suite is what all tests share.
var Suite struct {
	Dir      string          // for files that all use
	Binary   string          // the program, built
	redis    *RedisServer    // nil on a machine without redis-server
	postgres *PostgresServer // nil on a machine without PostgreSQL
}

func Main(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		fmt.Println("skipping end-to-end tests in short mode")
		return
	}
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		// Most tests wait more than they compute. Those that keep the processors busy are not parallel:
		// they would make the others miss their timeouts.
		_ = f.Value.Set("16")
	}
	os.Exit(run(m))
}

func run(m *testing.M) (code int) {
	redis.SetLogger(quiet{})
	var err error
	if Suite.Dir, err = os.MkdirTemp("", "idemproxy-e2e-"); err != nil {
		return fail(err)
	}
	defer os.RemoveAll(Suite.Dir)
	if Suite.Binary = os.Getenv("TEST_PROGRAM"); Suite.Binary == "" {
		if Suite.Binary, err = buildRace(); err != nil {
			return fail(err)
		}
	}
	Suite.redis, err = startRedis()
	switch {
	case errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") == "":
		fmt.Fprintln(os.Stderr, "e2e: NO redis-server ON PATH: EVERY TEST ON REDIS IS SKIPPED")
	case err != nil:
		return fail(err)
	default:
		defer Suite.redis.kill()
	}
	if url := os.Getenv("TEST_POSTGRES"); url != "" {
		Suite.postgres = &PostgresServer{URL: url}
		return m.Run()
	}
	Suite.postgres, err = startPostgres()
	switch {
	case errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") == "":
		fmt.Fprintln(os.Stderr, "e2e: NO PostgreSQL: EVERY TEST ON IT IS SKIPPED")
	case err != nil:
		return fail(err)
	default:
		defer Suite.postgres.remove()
	}
	return m.Run()
}

func fail(err error) int {
	fmt.Fprintln(os.Stderr, "e2e:", err)
	return 1
}

// buildRace builds the program with the race detector, if there is a C compiler for it.
func buildRace() (string, error) {
	cc, err := exec.Command("go", "env", "CC").Output()
	if err != nil {
		return "", fmt.Errorf("run go env: %w", err)
	}
	if _, err := exec.LookPath(strings.Fields(string(cc) + " cc")[0]); err != nil {
		fmt.Fprintln(os.Stderr, "e2e: NO C COMPILER: the program runs without the race detector")
		return build("idemproxy", "")
	}
	return build("idemproxy", "CGO_ENABLED=1", "-race")
}

// build builds the program under a name, with a variable and flags.
func build(name, variable string, flags ...string) (string, error) {
	binary := filepath.Join(Suite.Dir, name)
	cmd := exec.Command("go", append(append([]string{"build", "-o", binary}, flags...), "idemproxy/cmd/idemproxy")...)
	cmd.Env = append(os.Environ(), variable)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the program: %w\n%s", err, out)
	}
	return binary, nil
}

// ReleaseBinary is the program without the race detector, which takes many times the memory.
var ReleaseBinary = sync.OnceValues(func() (string, error) {
	return build("plain", "CGO_ENABLED=0", "-trimpath", "-tags", "grpcnotrace,noman")
})
