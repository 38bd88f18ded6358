package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"idemproxy/test/support/testenv"
)

const controlToken = "0123456789abcdef0123456789abcdef"

// An instance is an `idemproxy serve` process.
type instance struct {
	*testenv.Process
	lab *lab

	url, admin, control string // base URLs of the listeners
	config              string // path of the configuration file
	settings            string // the configuration without its routes
	client              *http.Client
}

// upstream starts a service that speaks HTTP/1.1 and HTTP/2 without TLS, and returns its URL.
func (l *lab) upstream(handler http.HandlerFunc) string {
	server := httptest.NewUnstartedServer(handler)
	server.Config.Protocols = new(http.Protocols)
	server.Config.Protocols.SetHTTP1(true)
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	l.cleanups = append(l.cleanups, server.Close)
	return server.URL
}

// serve starts an instance. The store is the content of a YAML flow mapping, such as
// "type: memory", and routes is a YAML list.
func (l *lab) serve(upstream, store, routes string) (*instance, error) {
	dir, err := os.MkdirTemp(l.dir, "proxy")
	if err != nil {
		return nil, err
	}
	token := filepath.Join(dir, "token")
	if err := os.WriteFile(token, []byte(controlToken), 0o600); err != nil {
		return nil, err
	}

	listen, admin, control := testenv.FreeAddr(), testenv.FreeAddr(), testenv.FreeAddr()
	in := &instance{
		lab: l, url: "http://" + listen, admin: "http://" + admin, control: "http://" + control,
		config: filepath.Join(dir, "idemproxy.yaml"),
		client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}},
	}
	// The store's timeout is long, so that a busy machine doesn't abort the run.
	in.settings = fmt.Sprintf(`server: {listen: %q}
admin: {listen: %q}
control: {listen: %q, token_file: %q, pprof: true}
upstream: {url: %q}
log: {access: false}
store: {%s, timeout: 20s}
`, listen, admin, control, token, upstream, store)
	if err := in.setRoutes(routes); err != nil {
		return nil, err
	}

	if err := in.start(); err != nil {
		return nil, err
	}
	l.cleanups = append(l.cleanups, func() { in.Kill() })
	l.clocks = append(l.clocks, in.cpuTime)
	return in, nil
}

// serveOnRedis starts an upstream, Redis, and an instance. It also returns a client for Redis.
func (l *lab) serveOnRedis(upstream http.HandlerFunc, routes string) (*instance, *redis.Client, error) {
	server, store, err := l.redis()
	if err != nil {
		return nil, nil, err
	}
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	l.cleanups = append(l.cleanups, func() { _ = client.Close() })
	in, err := l.serve(l.upstream(upstream), store, routes)
	return in, client, err
}

// setRoutes replaces the configuration file atomically.
func (in *instance) setRoutes(routes string) error {
	if err := os.WriteFile(in.config+".new", []byte(in.settings+"routes: "+routes+"\n"), 0o600); err != nil {
		return err
	}
	return os.Rename(in.config+".new", in.config)
}

// start starts the process, and waits until it is ready.
func (in *instance) start() error {
	cmd := testenv.Command(in.lab.program, "serve", "-c", in.config)
	p, err := testenv.SpawnToFile(cmd, testenv.LogFile(in.config+".log"))
	if err != nil {
		return err
	}
	in.Process = p
	if err := p.AwaitWithin(10*time.Minute, testenv.Responds(in.admin+"/readyz", http.StatusOK)); err != nil {
		p.Kill()
		return err
	}
	return nil
}

// stop shuts the process down. Its CPU time still counts after the next start.
func (in *instance) stop() {
	in.Stop(syscall.SIGTERM, testenv.Timeout)
	in.lab.commands += in.Cmd.ProcessState.UserTime() + in.Cmd.ProcessState.SystemTime()
}

func (in *instance) cpuTime() (time.Duration, error) {
	if !in.Running() {
		return 0, nil
	}
	return in.CPUTime()
}

// send sends a request with the given pairs of header names and values. It returns the response
// and its body, or an error if the status is not the wanted one.
func (in *instance) send(want int, method, url, body string, header ...string) (*http.Response, []byte, error) {
	req, err := http.NewRequestWithContext(in.lab.ctx, method, url, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	res, err := in.client.Do(req)
	if err != nil {
		return nil, nil, in.WithLog(err)
	}
	defer res.Body.Close()

	got, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != want {
		err = fmt.Errorf("%s %s: got status %d, want %d: %.500s", method, url, res.StatusCode, want, got)
	}
	return res, got, err
}

// call calls the control API, and returns the body of the response.
func (in *instance) call(want int, method, path string) ([]byte, error) {
	_, body, err := in.send(want, method, in.control+path, "", "Authorization", "Bearer "+controlToken)
	return body, err
}
