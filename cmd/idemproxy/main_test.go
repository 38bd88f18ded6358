package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"idemproxy/cmd/idemproxy/internal/sampleapi"
	"idemproxy/test/support/testenv"
)

// TestMain registers idemproxy and the helper commands that the scripts run.
func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){
		"idemproxy": main,
		"await":     awaitMain,
		"exits":     exitsMain,
		"request":   requestMain,
		"until":     untilMain,
		"upstream":  upstreamMain,
	})
}

func TestScripts(t *testing.T) { runScripts(t, "testdata", nil) }

// TestKeysScripts runs the keys commands against every store type. The commands connect directly to
// Redis and PostgreSQL, and reach the memory and file stores through the control listener.
func TestKeysScripts(t *testing.T) {
	control := func(variables map[string]string) map[string]string {
		variables["IDEMPROXY_CONTROL_LISTEN"], variables["IDEMPROXY_CONTROL_TOKEN_FILE"] = "$CONTROL", "$WORK/control-token"
		return variables
	}
	t.Run("memory", func(t *testing.T) {
		runScripts(t, "testdata/keys", control(map[string]string{"IDEMPROXY_STORE_TYPE": "memory"}))
	})
	t.Run("file", func(t *testing.T) {
		runScripts(t, "testdata/keys", control(map[string]string{"IDEMPROXY_STORE_TYPE": "file", "IDEMPROXY_STORE_FILE_PATH": "$WORK/store.db"}))
	})
	t.Run("redis", func(t *testing.T) {
		url := testenv.StartRedis(t).URL()
		runScripts(t, "testdata/keys", map[string]string{"IDEMPROXY_STORE_TYPE": "redis", "IDEMPROXY_STORE_REDIS_URL": url})
	})
	t.Run("postgres", func(t *testing.T) {
		url := testenv.StartPostgres(t).URL()
		runScripts(t, "testdata/keys", map[string]string{"IDEMPROXY_STORE_TYPE": "postgres", "IDEMPROXY_STORE_POSTGRES_URL": url})
	})
}

func runScripts(t *testing.T, dir string, variables map[string]string) {
	t.Helper()
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir: dir,
		Condition: func(name string) (bool, error) {
			if name != "netns" {
				return false, fmt.Errorf("unknown condition %q", name)
			}
			return exec.Command("unshare", "--map-root-user", "--net", "true").Run() == nil, nil
		},
		Setup: func(env *testscript.Env) error {
			for _, name := range []string{"PROXY", "ADMIN", "CONTROL", "UPSTREAM", "UNUSED"} {
				env.Setenv(name, testenv.FreeAddr())
			}
			if err := os.WriteFile(filepath.Join(env.WorkDir, "control-token"), []byte("token-of-the-control-listener"), 0o600); err != nil {
				return err
			}
			for name, value := range variables {
				env.Setenv(name, os.Expand(value, env.Getenv))
			}
			env.Setenv("PATH", env.Getenv("PATH")+":/usr/bin:/bin") // the scripts use sh, cat, and env
			// skip the race detector's one-second delay at exit
			env.Setenv("GORACE", "atexit_sleep_ms=0")
			return nil
		},
	})
}

// exitsMain implements "exits CODE COMMAND...", which runs COMMAND and fails
// unless it exits with CODE.
func exitsMain() {
	cmd := exec.Command(os.Args[2], os.Args[3:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	_ = cmd.Run()
	if got := strconv.Itoa(cmd.ProcessState.ExitCode()); got != os.Args[1] {
		fmt.Fprintf(os.Stderr, "got exit code %s, want %s\n", got, os.Args[1])
		os.Exit(1)
	}
}

// awaitMain implements "await FILE TEXT", which waits until FILE contains TEXT.
func awaitMain() {
	if !testenv.Poll(testenv.Timeout, func() bool { return strings.Contains(testenv.LogFile(os.Args[1]).String(), os.Args[2]) }) {
		fmt.Fprintln(os.Stderr, "timed out waiting for "+os.Args[1]+" to contain "+os.Args[2])
		os.Exit(1)
	}
}

// upstreamMain implements "upstream ADDRESS", which serves the sample API. A
// query such as ?status=502 forces an empty response with that status.
func upstreamMain() {
	api := sampleapi.NewServer(os.Stdout).Handler
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status, err := strconv.Atoi(r.URL.Query().Get("status")); err == nil {
			w.WriteHeader(status)
			return
		}
		api.ServeHTTP(w, r)
	})
	server := http.Server{Addr: os.Args[1], Handler: handler, ReadHeaderTimeout: time.Minute}
	fmt.Fprintln(os.Stderr, server.ListenAndServe())
	os.Exit(1)
}

// untilMain implements "until TEXT COMMAND...", which reruns COMMAND until its
// output contains TEXT.
func untilMain() {
	var out []byte
	if !testenv.Poll(testenv.Timeout, func() bool {
		out, _ = exec.Command(os.Args[2], os.Args[3:]...).CombinedOutput()
		return strings.Contains(string(out), os.Args[1])
	}) {
		fmt.Fprintf(os.Stderr, "timed out waiting for %q; last output: %s\n", os.Args[1], out)
		os.Exit(1)
	}
	fmt.Printf("%s", out)
}

// requestMain implements "request METHOD URL [KEY [BODY [HEADER...]]]", which
// prints the response status, replay header, and body. It retries until the
// server accepts the connection.
func requestMain() {
	args := slices.Concat(os.Args[1:], []string{"", ""})
	var response *http.Response
	var err error
	if !testenv.Poll(testenv.Timeout, func() bool {
		response, err = request(args[0], args[1], args[2], args[3], os.Args[min(5, len(os.Args)):])
		return err == nil
	}) {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Printf("%d replay=%s ", response.StatusCode, response.Header.Get("X-Idempotent-Replay"))
	_, _ = io.Copy(os.Stdout, response.Body)
}

func request(method, url, key, body string, headers []string) (*http.Response, error) {
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	return http.DefaultTransport.RoundTrip(req)
}
