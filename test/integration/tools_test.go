package integration

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

func TestReplaysUnderH2load(t *testing.T) {
	t.Parallel()
	h2load, up := testenv.RequireProgram(t, "h2load"), harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	body := t.TempDir() + "/body"
	harness.WriteFile(t, body, "amount=100")
	p.SendAndReplay(t, harness.Request{Key: "h2load", Body: "amount=100"}, 201)
	for _, protocol := range []string{"--h1", "-ph2c"} {
		cmd := exec.CommandContext(t.Context(), h2load, "-n", "400", "-c", "8", "-m", "10", protocol, "-d", body, "-H", "idempotency-key: h2load", "http://"+p.Addr+"/pay")
		out, err := cmd.CombinedOutput()
		if err != nil || !strings.Contains(string(out), "400 succeeded, 0 failed, 0 errored, 0 timeout") || !strings.Contains(string(out), "400 2xx") {
			t.Errorf("%s: %v\n%s", protocol, err, out)
		}
	}
	up.WantExecutions(t, 1)
}

func TestConfigFromPipe(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "bash")
	up, p := harness.NewUpstream(t, harness.Created), harness.NewProxy(t)
	harness.WriteFile(t, p.ConfigFile, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute}.YAML(p.Addr, p.AdminAddr))
	p.Binary, _ = exec.LookPath("bash")
	p.Launch("-c", `exec "$0" serve -c <(cat "$1")`, harness.Suite.Binary, p.ConfigFile)
	p.Reload()
	p.AwaitLog(t, "read from a pipe and cannot be reloaded")
	p.SendAndReplay(t, harness.Request{Key: harness.NewKey()}, 201)
	up.WantExecutions(t, 1)
}

// ntlmChallenge is an NTLM challenge (type 2) message.
const ntlmChallenge = "NTLM TlRMTVNTUAACAAAADAAMADAAAAABAoEAASNFZ4mrze8AAAAAAAAAAGIAYgA8AAAARABPAE0AQQBJAE4AAgAMAEQATwBNAEEASQBOAAEADABTAEUAUgBWAEUAUgAEABQAZABvAG0AYQBpAG4ALgBjAG8AbQADACIAcwBlAHIAdgBlAHIALgBkAG8AbQBhAGkAbgAuAGMAbwBtAAAAAAA="

// An ntlmServer accepts any completed NTLM handshake and treats later requests on the same
// connection as authenticated.
type ntlmServer struct {
	logins   sync.Map // keyed by remote address
	executed atomic.Int32
}

func (s *ntlmServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	// step is the base64 character that encodes the NTLM message type: "B" for negotiate, or "D"
	// for authenticate.
	step := ""
	if message, ok := strings.CutPrefix(r.Header.Get("Authorization"), "NTLM TlRMTVNTUAA"); ok {
		step = message[:1]
	}
	switch _, loggedIn := s.logins.Load(r.RemoteAddr); {
	case step == "B":
		w.Header().Set("WWW-Authenticate", ntlmChallenge)
		w.WriteHeader(401)
	case step == "D" || loggedIn:
		s.logins.Store(r.RemoteAddr, true)
		s.executed.Add(1)
		fmt.Fprintf(w, "alice sent %d bytes", len(body))
	default:
		w.Header().Set("WWW-Authenticate", "NTLM")
		w.WriteHeader(401)
	}
}

// NTLM authenticates the connection rather than the request, so the proxy must never share an
// authenticated upstream connection with another client.
func TestNTLMConnectionIsNotShared(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "curl")
	service := &ntlmServer{}
	server := httptest.NewServer(service)
	t.Cleanup(server.Close)
	for _, keepAlive := range []string{"true", "false"} {
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: server.URL, Routes: harness.PaymentsRoute, Upstream: "keep_alive: " + keepAlive})
		for _, target := range []string{"/pay", "/free"} {
			for _, size := range []int{10, 300_000} {
				before := service.executed.Load()
				login := exec.Command("curl", "-sS", "--max-time", "60", "--ntlm", "-u", "alice:secret", "-H", "Idempotency-Key: "+harness.NewKey(), "--data-binary", "@-",
					"http://"+p.Addr+target, "--next", "-sS", "--ntlm", "-u", "alice:secret", "-X", "POST", "http://"+p.Addr+"/free")
				login.Stdin = strings.NewReader(strings.Repeat("x", size))
				out, err := login.CombinedOutput()
				if want := fmt.Sprintf("alice sent %d bytesalice sent 0 bytes", size); err != nil || string(out) != want {
					t.Errorf("%s: Alice got %q, %v, want %q", target, out, err, want)
				}
				if n := service.executed.Load() - before; n != 2 {
					t.Errorf("%s: got %d executions, want 2", target, n)
				}
				for range 5 {
					p.Send(t, harness.Request{Target: target, Key: harness.NewKey()}).WantFresh(t, 401)
				}
			}
		}
	}
}

// Curl logs in anew for each attempt, and sends an empty body until it has the challenge.
func TestSOAPRecipesWithNTLM(t *testing.T) {
	t.Parallel()
	curl := testenv.RequireProgram(t, "curl")
	for file, want := range map[string]struct {
		start      string // the text after which the routes begin
		output     string // a pattern for the bodies and the replay header
		executions int32
	}{
		"docs/guides/legacy.md":     {"## SOAP", `^(.*"invalid_identity".*\s*){2}$`, 0},
		"configs/soap-windows.yaml": {"", `^(alice sent \d+ bytes){2}true$`, 1},
	} {
		service := &ntlmServer{}
		server := httptest.NewServer(service)
		t.Cleanup(server.Close)
		routes := find(t, file, "(?s)"+want.start+".*?\nroutes:\n(.*?)(?:```|$)")
		p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: server.URL, Routes: without(routes, "replay_auth")})

		output := ""
		for range 2 {
			out, err := exec.Command(curl, "-sS", "-m", "60", "--ntlm", "-u", "alice:secret", "-H", "SOAPAction: urn:erp#pay", "-H", "Content-Type: text/xml",
				"-d", "<Envelope><Body><pay><orderNo>A-1</orderNo></pay></Body></Envelope>",
				"-w", "%header{x-idempotent-replay}", "http://"+p.Addr+"/soap").CombinedOutput()
			if err != nil {
				t.Fatalf("curl: %v\n%s", err, out)
			}
			output += string(out)
		}
		if executions := service.executed.Load(); !regexp.MustCompile(want.output).MatchString(output) || executions != want.executions {
			t.Errorf("%s: got %q and %d executions, want %s and %d", file, output, executions, want.output, want.executions)
		}
	}
}

// Like other clients, curl generates a new multipart boundary for each attempt. The boundary must
// not affect the fingerprint.
func TestCurlMultipartRetryIsReplayed(t *testing.T) {
	t.Parallel()
	curl, up := testenv.RequireProgram(t, "curl"), harness.NewUpstream(t, harness.Created)
	p := harness.Start(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute})
	file, k := t.TempDir()+"/scan.pdf", harness.NewKey()
	for _, tc := range []struct{ content, want string }{{"%PDF\r\n1", "201 "}, {"%PDF\r\n1", "201 true"}, {"%PDF\r\n2", "422 "}} {
		harness.WriteFile(t, file, tc.content)
		out, err := exec.CommandContext(t.Context(), curl, "-sS", "-m", "20", "--noproxy", "*", "-H", "Idempotency-Key: "+k, "-F", "item=chair", "-F", "scan=@"+file,
			"-o", t.TempDir()+"/response", "-w", "%{http_code} %header{x-idempotent-replay}", "http://"+p.Addr+"/pay").CombinedOutput()
		if err != nil || string(out) != tc.want {
			t.Errorf("%q: got %q, %v; want %q", tc.content, out, err, tc.want)
		}
	}
	up.WantExecutions(t, 1)
}
