package e2e

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
)

// suite is what all tests share.
var suite struct {
	dir      string          // for files that all use
	binary   string          // the program, built
	redis    *redisServer    // nil on a machine without redis-server
	postgres *postgresServer // nil on a machine without PostgreSQL
}

func TestMain(m *testing.M) {
	if addr := os.Getenv("E2E_SERVICE"); addr != "" {
		serviceMain(addr)
	}
	flag.Parse()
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
	if suite.dir, err = os.MkdirTemp("", "idemproxy-e2e-"); err != nil {
		return fail(err)
	}
	defer os.RemoveAll(suite.dir)
	if suite.binary = os.Getenv("TEST_PROGRAM"); suite.binary == "" {
		if suite.binary, err = buildRace(); err != nil {
			return fail(err)
		}
	}
	suite.redis, err = startRedis()
	switch {
	case errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") == "":
		fmt.Fprintln(os.Stderr, "e2e: NO redis-server ON PATH: EVERY TEST ON REDIS IS SKIPPED")
	case err != nil:
		return fail(err)
	default:
		defer suite.redis.kill()
	}
	if url := os.Getenv("TEST_POSTGRES"); url != "" {
		suite.postgres = &postgresServer{url: url}
		return m.Run()
	}
	suite.postgres, err = startPostgres()
	switch {
	case errors.Is(err, exec.ErrNotFound) && os.Getenv("CI") == "":
		fmt.Fprintln(os.Stderr, "e2e: NO PostgreSQL: EVERY TEST ON IT IS SKIPPED")
	case err != nil:
		return fail(err)
	default:
		defer suite.postgres.remove()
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
	binary := filepath.Join(suite.dir, name)
	cmd := exec.Command("go", append(append([]string{"build", "-o", binary}, flags...), "../../cmd/idemproxy")...)
	cmd.Env = append(os.Environ(), variable)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the program: %w\n%s", err, out)
	}
	return binary, nil
}
