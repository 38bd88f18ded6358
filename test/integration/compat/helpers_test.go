package compat

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const sharedRoutes = `
  - {name: payments, path: /pay, identity_header: X-Account, max_response_body: 4MiB}
  - {name: waiting, path: /wait, in_flight: wait}
  - {name: webhook, path: /webhook, preset: webhook, key_from: [{json: /id}]}
  - {name: hops, path: /hops/}
  - {name: release, path: /release, on_unknown_outcome: release}
  - {name: resend, path: /resend, on_unknown_outcome: resend}
  - {name: reconcile, path: /reconcile, ` + reconciliation + `}`

var sharedConfig = harness.Config{Routes: sharedRoutes}

const reconciliation = `methods: [POST], reference: {json: /id}, on_unknown_outcome: reconcile, reconcile: {url: "/find?id={reference}", match: /id}`

const operationHeader = "Idempotency-Operation"

// partsSize is the size of a response that both versions store in several parts.
const partsSize = 2*harness.MiB + 1

func payment() harness.Request {
	return harness.Request{
		Target: "/pay?b=2&a=1", Key: harness.NewKey(), Body: harness.Unique("payment"),
		Header: []string{"X-Account: acme", "Authorization: Bearer " + harness.APIKey},
	}
}

// respond returns a handler that responds with 201, the given body, and a trailer.
func respond(contentType string, body []byte) harness.Handler {
	return func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Content-Type", contentType)
		w.Header().Set("Trailer", "X-Sum")
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write(body)
		w.Header().Set("X-Sum", "1")
	}
}

// event returns a request that has a new ID in its JSON body, and no key header.
func event(target string) harness.Request {
	return harness.Request{Target: target, Header: []string{"Content-Type: application/event+json"}, Body: `{"id":"` + harness.Unique("event") + `"}`}
}

// request returns a new request that has a key, an identity, and credentials for any of the routes.
func request(target string) harness.Request {
	req := event(target)
	client := harness.Unique("client")
	req.Key = harness.NewKey()
	req.Header = append(req.Header, "X-Account: "+client, "Cookie: session="+client, "Authorization: Bearer "+harness.APIKey)
	return req
}

// at returns req with another target.
func at(target string, req harness.Request) harness.Request {
	req.Target = target
	return req
}

// withOtherCredentials returns req with another value in its last header, which must be
// Authorization.
func withOtherCredentials(req harness.Request) harness.Request {
	req.Header = slices.Clone(req.Header)
	req.Header[len(req.Header)-1] = "Authorization: Bearer another-token"
	return req
}

// serve is the upstream's default handler. It repeats operation IDs, finds every reference, and
// redirects from /hops/1 through /hops/2 to /hops/3.
func serve(w http.ResponseWriter, r *harness.UpstreamRequest) {
	w.Header().Set(operationHeader, r.Header.Get(operationHeader))
	if reference, ok := strings.CutPrefix(r.Target, "/find?id="); ok {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"id":%q}`, reference)
	} else if next, ok := map[string]string{"/hops/1": "/hops/2", "/hops/2": "/hops/3"}[r.Target]; ok {
		w.Header().Set("Location", next)
		w.WriteHeader(http.StatusTemporaryRedirect)
	} else {
		harness.Created(w, r)
	}
}

// forEachDirection runs a test twice, once with each version's binary as the writer.
func forEachDirection(t *testing.T, test func(t *testing.T, writer, reader string)) {
	t.Helper()
	t.Run("old to new", func(t *testing.T) { test(t, oldBinary(), newBinary()) })
	t.Run("new to old", func(t *testing.T) { test(t, newBinary(), oldBinary()) })
}

// A pair is an instance of each version. The two share a store and an upstream.
type pair struct {
	up             *harness.Upstream
	writer, reader *harness.ControlledProxy
}

// forEachPair runs a test in both directions, on Redis and on PostgreSQL. It appends cfg.Store.YAML
// to the store's settings.
func forEachPair(t *testing.T, cfg harness.Config, test func(*testing.T, pair)) {
	t.Helper()
	t.Parallel()
	forEachDirection(t, func(t *testing.T, writer, reader string) {
		harness.ForEachSharedStore(t, func(t *testing.T, s harness.Store) {
			up := harness.NewUpstream(t, serve)
			s.YAML += cfg.Store.YAML
			shared := cfg
			shared.Store = s
			shared.UpstreamURL = up.URL
			test(t, pair{up, start(t, writer, shared), start(t, reader, shared)})
		})
	})
}

// writeConfig writes cfg to a file that no instance serves, and returns its path.
func writeConfig(t *testing.T, cfg harness.Config) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	harness.WriteFile(t, file, cfg.YAML("127.0.0.1:1", "127.0.0.1:2"))
	return file
}

// sendWith sends req while the upstream responds with h.
func (p pair) sendWith(t *testing.T, to *harness.ControlledProxy, req harness.Request, h harness.Handler) *harness.Response {
	t.Helper()
	p.up.SetHandler(h)
	defer p.up.SetHandler(serve)
	return to.Send(t, req)
}

// lose sends req and leaves its outcome unknown, in a way that the proxy does not retry by itself.
func (p pair) lose(t *testing.T, to *harness.ControlledProxy, req harness.Request) harness.Request {
	t.Helper()
	p.sendWith(t, to, req, harness.TruncateResponse()).WantRejected(t, 502, "upstream_failed")
	return req
}

// begin sends req and returns once it has reached the upstream, which responds when the gate opens.
func (p pair) begin(t *testing.T, to *harness.ControlledProxy, req harness.Request) (harness.Pending, *harness.Gate) {
	t.Helper()
	gate := harness.NewGate(t)
	p.up.SetHandler(harness.Gated(gate, serve))
	defer p.up.SetHandler(serve)
	running := to.SendAsync(req)
	gate.AwaitArrival(t)
	return running, gate
}

// resolveOnlyUnknown resolves the store's single unknown outcome. The verdict holds fields of the
// JSON request.
func resolveOnlyUnknown(t *testing.T, p *harness.ControlledProxy, verdict string) *harness.Response {
	t.Helper()
	keys := p.ListKeys(t, "state=unknown")
	if len(keys) != 1 {
		t.Fatalf("got unknown outcomes %+v, want one", keys)
	}
	return p.Call(t, "POST", "/api/keys/resolve", fmt.Sprintf(`{"keys": [{"key_hash": %q}], %s}`, keys[0].Hash, verdict))
}

func wantOK(t *testing.T, res *harness.Response) {
	t.Helper()
	harness.DecodeControl[harness.Object](t, res, 200, "")
}

func command(binary string, args ...string) *exec.Cmd {
	cmd := harness.Command(args...)
	cmd.Path = binary
	return cmd
}
