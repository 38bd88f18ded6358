package migrate

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// A crash can leave a key in both stores. Here, two instances without migrate have the same effect.
func TestKeyInBothStores(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), harness.PostgresStore(t))
	writers := []*harness.Proxy{harness.Start(t, m.old), harness.Start(t, m.next)}
	first, second := m.startSteps(t)
	create := func(t *testing.T, p *harness.Proxy, req harness.Request, entry string) *harness.Response {
		switch entry {
		case "unknown":
			m.lose(t, p, req)
			return nil
		case "running":
			finish := m.hold(t, p, req)
			t.Cleanup(func() { finish() })
			return nil
		case "other body":
			req.Body += " "
		case "other credentials":
			req.Header = append(harness.AccountHeader(), "Authorization: Bearer other")
		}
		return p.Send(t, req).WantFresh(t, 201)
	}
	for _, c := range []struct{ winner, loser, code string }{
		{"completed", "running", ""},
		{"completed", "unknown", ""},
		{"completed", "other body", ""},
		{"completed", "other credentials", ""},
		{"running", "unknown", "in_progress"},
		{"running", "other body", "in_progress"},
		{"unknown", "other body", "outcome_unknown"},
		{"unknown", "other credentials", "outcome_unknown"},
	} {
		for i, file := range []string{"old", "new"} {
			t.Run(fmt.Sprintf("%s in the %s store beats %s", c.winner, file, c.loser), func(t *testing.T) {
				req, executions := payment("/pay"), len(m.Requests())
				want := create(t, writers[i], req, c.winner)
				create(t, writers[1-i], req, c.loser)
				for _, p := range []*harness.ControlledProxy{first, second} {
					if res := p.Send(t, req); c.code == "" {
						res.WantReplayOf(t, want)
					} else {
						res.WantRejected(t, 409, c.code)
					}
				}
				m.WantExecutions(t, executions+2)
			})
		}
	}
	t.Run("both steps break a tie in the same way", func(t *testing.T) {
		req := payment("/pay")
		create(t, writers[0], req, "completed")
		want := create(t, writers[1], req, "completed")
		first.Send(t, req).WantReplayOf(t, want)
		second.Send(t, req).WantReplayOf(t, want)
	})
}

func TestTwoClientsWithTheSameKey(t *testing.T) {
	t.Parallel()
	m := addIdentity(t, harness.RedisStore(t), harness.RedisStore(t))
	first, second := m.startSteps(t)
	pair := func() (alice, bob harness.Request) {
		alice, bob = payment("/pay"), payment("/pay")
		bob.Key, bob.Header = alice.Key, []string{"X-Account: bob"}
		return alice, bob
	}
	// A new key belongs to its client, even if the bodies are equal, and whichever step the other client reaches.
	for _, bobsInstance := range []*harness.ControlledProxy{first, second} {
		for _, sameBody := range []bool{false, true} {
			alice, bob := pair()
			if sameBody {
				bob.Body = alice.Body
			}
			alices, bobs := second.Send(t, alice).WantFresh(t, 201), bobsInstance.Send(t, bob).WantFresh(t, 201)
			for _, p := range []*harness.ControlledProxy{first, second} {
				p.Send(t, alice).WantReplayOf(t, alices)
				p.Send(t, bob).WantReplayOf(t, bobs)
			}
		}
	}
	// An old key keeps its old rules, under which all clients share it.
	alice, bob := pair()
	first.Send(t, alice).WantFresh(t, 201)
	second.Send(t, bob).WantRejected(t, 422, "key_reuse")
	bob.Body, bob.Header = alice.Body, append(bob.Header, "Authorization: Bearer bob")
	second.Send(t, bob).WantRejected(t, 409, "replay_scope")
	m.WantExecutions(t, 9)
}

// chunked returns req with a chunked body and a trailer.
func chunked(req harness.Request) harness.Request {
	half := len(req.Body) / 2
	req.Unframed, req.Header = true, slices.Concat(req.Header, []string{"Transfer-Encoding: chunked", "Trailer: X-Sum"})
	req.Body = fmt.Sprintf("%x\r\n%s\r\n%x\r\n%s\r\n0\r\nX-Sum: 7\r\n\r\n", half, req.Body[:half], len(req.Body)-half, req.Body[half:])
	return req
}

// In both directions, the other file guards every request, and the running file does not.
func TestExistingEntryDecidesAndNewKeysFollowRunningFile(t *testing.T) {
	t.Parallel()
	const guarding = `
  - {name: all, path: /api/}
  - {name: form, path: /form, query: {do: pay}}`
	const lenient = `
  - {name: identity, path: /api/identity, identity_header: X-User}
  - {name: header, path: /api/header, header_name: X-Key}
  - {name: small, path: /api/small, max_request_body: 1KiB}
  - {name: optional, path: /api/optional, header_name: X-Key, missing_header: pass-through}
  - {name: observed, path: /api/observed, mode: observe}
  - {name: disabled, path: /api/disabled, mode: "off"}
  - {name: refund, path: /form, query: {do: refund}, max_request_body: 1KiB}`
	for guard, routes := range [][2]string{{guarding, lenient}, {lenient, guarding}} {
		t.Run([]string{"step 2", "step 1"}[guard], func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), routes[0], routes[1])
			first, second := m.startSteps(t)
			instances := []*harness.Proxy{first.Proxy, second.Proxy}
			for _, c := range []runningFileCase{
				{"/api/identity", 400, "missing_identity"},
				{"/api/header", 400, "missing_key"},
				{"/api/small", 413, "request_too_large"},
				{target: "/api/optional"},
				{target: "/api/observed"},
				{target: "/api/disabled"},
				{target: "/api/unmatched"},
				{target: "/form"},
			} {
				for _, size := range []int{2 << 10, 100 << 10} {
					t.Run(fmt.Sprint(c.target, " ", size), func(t *testing.T) { c.run(t, m, instances[guard], instances[1-guard], size) })
				}
			}
		})
	}
}

// A runningFileCase is a target, and the rejection that the running file has for a new key, if any.
type runningFileCase struct {
	target string
	status int
	code   string
}

func (c runningFileCase) run(t *testing.T, m *migration, guarding, running *harness.Proxy, size int) {
	body := "pad=" + strings.Repeat("x", 1500) + "&do=pay&more=" + strings.Repeat("y", size)
	for _, isChunked := range []bool{false, true} {
		req, wantTrailer := harness.FormRequest(c.target, body), ""
		if isChunked {
			req, wantTrailer = chunked(req), "7"
		}
		executions := len(m.Requests())
		req.Key = harness.NewKey()
		res := guarding.Send(t, req).WantFresh(t, 201)
		running.Send(t, req).WantReplayOf(t, res)
		req.Key = harness.NewKey()
		m.lose(t, guarding, req)
		running.Send(t, req).WantRejected(t, 409, "outcome_unknown")

		req.Key = harness.NewKey()
		if c.code != "" {
			running.Send(t, req).WantRejected(t, c.status, c.code)
			m.WantExecutions(t, executions+2)
			continue
		}
		for range 2 {
			running.Send(t, req).WantFresh(t, 201)
			if got := m.Last(t); string(got.Body) != body || got.Err != nil || got.Trailer.Get("X-Sum") != wantTrailer {
				t.Errorf("chunked %v: the upstream got %d of %d bytes, trailers %v, and error %v", isChunked, len(got.Body), len(body), got.Trailer, got.Err)
			}
		}
	}
}

func TestOtherFileDoesNotRejectNewKeys(t *testing.T) {
	t.Parallel()
	m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), `
  - {name: identity, path: /identity, identity_header: X-User}
  - {name: small, path: /small, max_request_body: 1KiB}
  - {name: removed, path: /removed, max_request_body: 1KiB}`, `
  - {name: identity, path: /identity}
  - {name: small, path: /small}
  - {name: added, path: /added}`)
	first, second := m.startSteps(t)
	large := strings.Repeat("x", 2<<10)
	for _, target := range []string{"/identity", "/small", "/added"} {
		plain := harness.Request{Target: target, Body: large}
		for _, req := range []harness.Request{plain, chunked(plain)} {
			req.Key = harness.NewKey()
			res := second.SendAndReplay(t, req, 201)
			first.Send(t, req).WantReplayOf(t, res)
		}
	}
	second.Send(t, harness.Request{Target: "/removed", Body: large}).WantFresh(t, 201)
	second.Send(t, harness.Request{Target: "/removed", Key: harness.NewKey(), Body: large}).WantFresh(t, 201)
	// The exception is a body of unknown length, which cannot be forwarded once a part has been discarded.
	second.Send(t, chunked(harness.Request{Target: "/removed", Key: harness.NewKey(), Body: large})).WantRejected(t, 413, "request_too_large")
	m.WantBodyExecutions(t, large, 8)
	m.WantExecutions(t, 8)
}

const operationHeader = "Idempotency-Operation"

// repeatID is the handler of an upstream that deduplicates by operation ID.
func repeatID(w http.ResponseWriter, r *harness.UpstreamRequest) {
	w.Header().Set(operationHeader, r.Header.Get(operationHeader))
	harness.Created(w, r)
}

// Each case creates a key on one step and retries it on the other.
func TestKeyKeepsItsRules(t *testing.T) {
	t.Parallel()
	routes := func(file, identity string) string {
		return strings.NewReplacer("FILE", file, "IDENTITY", identity).Replace(`
  - {name: payments, path: /pay, in_flight: wait, wait_timeout: 60s IDENTITY}
  - {name: chain-FILE, path: /chain/ IDENTITY}
  - {name: resend-FILE, path: /resend, methods: [POST], on_unknown_outcome: resend IDENTITY}
  - {name: lookup-FILE, path: /lookup, methods: [POST], reference: {json: /id}, on_unknown_outcome: reconcile,
     reconcile: {url: "/FILE?id={reference}", items: /data, match: /id, status: 201} IDENTITY}`)
	}
	m := newMigration(t, harness.RedisStore(t), harness.PostgresStore(t), routes("old", ""), routes("new", ", identity_header: X-Account"))
	first, second := m.startSteps(t)
	for name, test := range map[string]func(*testing.T, crossing){
		"resend": testResend, "reconcile": testReconcile, "redirect": testRedirect,
		"wait": testWait, "stream": testStream, "pause": testPause, "HTTP2": testHTTP2,
	} {
		t.Run(name+" from step 1", func(t *testing.T) { test(t, crossing{m, "old", first, second}) })
		t.Run(name+" from step 2", func(t *testing.T) { test(t, crossing{m, "new", second, first}) })
	}
}

// A crossing is a migration in which requests go to origin, and their retries to other.
type crossing struct {
	*migration
	file          string // that origin runs
	origin, other *harness.ControlledProxy
}

// wantSameID checks that the last n requests had the same operation ID.
func (c crossing) wantSameID(t *testing.T, n int) {
	t.Helper()
	all := c.Requests()
	for _, r := range all[len(all)-n:] {
		if got, want := r.Header.Get(operationHeader), c.Last(t).Header.Get(operationHeader); got != want || got == "" {
			t.Errorf("got operation IDs %q and %q, want the same one", got, want)
		}
	}
}

func testResend(t *testing.T, c crossing) {
	c.sendWith(t, c.origin.Proxy, payment("/resend"), repeatID).WantFresh(t, 201) // the evidence
	req := c.lose(t, c.origin.Proxy, payment("/resend"))
	res := c.sendWith(t, c.other.Proxy, req, repeatID).WantFresh(t, 201)
	c.wantSameID(t, 2)
	c.origin.Send(t, req).WantReplayOf(t, res)
	c.other.Send(t, req).WantReplayOf(t, res)
	c.WantBodyExecutions(t, req.Body, 2)
}

func testReconcile(t *testing.T, c crossing) {
	req := c.lose(t, c.origin.Proxy, payment("/lookup"))
	res := c.sendWith(t, c.other.Proxy, req, harness.Text(200, `{"data":[`+req.Body+`]}`))
	if lookup := c.Last(t).Target; res.Status != 201 || res.Get("X-Idempotent-Reconciled") == "" || !strings.HasPrefix(lookup, "/"+c.file+"?") {
		t.Fatalf("want a response from the lookup of the %s file; got, after a request for %s:\n%s", c.file, lookup, res)
	}
	executions := len(c.Requests())
	c.origin.Send(t, req).WantReplayOf(t, res)
	c.WantExecutions(t, executions)
	c.WantBodyExecutions(t, req.Body, 1)
}

func testRedirect(t *testing.T, c crossing) {
	root := payment("/chain/a")
	hop := root
	hop.Target = "/chain/b"
	redirect := c.sendWith(t, c.origin.Proxy, root, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
		w.Header().Set("Location", hop.Target)
		w.WriteHeader(307)
	}).WantFresh(t, 307)
	res := c.other.Send(t, hop).WantFresh(t, 201)
	c.wantSameID(t, 2)
	for _, p := range []*harness.ControlledProxy{c.origin, c.other} {
		p.Send(t, root).WantReplayOf(t, redirect)
		p.Send(t, hop).WantReplayOf(t, res)
	}
	c.WantBodyExecutions(t, root.Body, 2)
}

func testWait(t *testing.T, c crossing) {
	req := payment("/pay")
	finish := c.hold(t, c.origin.Proxy, req)
	waiters := c.other.StartWaiters(t, 2, req)
	res := finish()
	for _, waiter := range waiters {
		waiter.Wait(t).WantReplayOf(t, res)
	}
	c.WantBodyExecutions(t, req.Body, 1)

	// The original request releases the key, so one of the waiting requests executes.
	c.other.AwaitMetrics(t, map[string]float64{`waiting{route="payments"}`: 0})
	req, g := payment("/pay"), harness.NewGate(t)
	c.SetHandler(harness.Gated(g, harness.Text(429, "")))
	pending := c.origin.SendAsync(req)
	g.AwaitArrival(t)
	c.SetHandler(harness.Created)
	waiters = c.other.StartWaiters(t, 2, req)
	g.Open()
	pending.Wait(t).WantFresh(t, 429)
	res = waiters[0].Wait(t)
	waiters[1].Wait(t).WantEqual(t, res, harness.ReplayHeader)
	c.origin.Send(t, req).WantEqual(t, res, harness.ReplayHeader)
	c.WantBodyExecutions(t, req.Body, 2)
}

func testStream(t *testing.T, c crossing) {
	req, g := payment("/pay"), harness.NewGate(t)
	c.SetHandler(harness.TwoEvents("text/event-stream", g))
	defer c.SetHandler(harness.Created)
	pending := c.origin.SendAsync(req)
	g.AwaitArrival(t)
	follower := c.other.Open(t, req)
	followed, err := follower.Reader.ReadHead(req) // while the stream is running
	g.Open()
	if err == nil {
		err = follower.Reader.ReadBody(followed)
	}
	if err != nil {
		t.Fatal(err)
	}
	res := pending.Wait(t).WantFresh(t, 200)
	followed.WantReplayOf(t, res)
	c.other.SendUntilFinal(t, req).WantReplayOf(t, res)
	c.WantBodyExecutions(t, req.Body, 1)
}

// While a new key waits for a pause to end, the other step executes it.
func testPause(t *testing.T, c crossing) {
	done, req := payment("/pay"), payment("/pay")
	res := c.origin.Send(t, done).WantFresh(t, 201)
	harness.DecodeControl[harness.Object](t, c.other.Call(t, "POST", "/pause?for=5m", ""), 200, "")
	c.other.Send(t, done).WantReplayOf(t, res)
	c.other.AwaitInFlight(t, 0)
	pending := c.other.SendAsync(req)
	c.other.AwaitInFlight(t, 1)
	res = c.origin.Send(t, req).WantFresh(t, 201)
	harness.DecodeControl[harness.Object](t, c.other.Call(t, "POST", "/resume", ""), 200, "")
	if got := pending.Wait(t); got.Get(harness.ReplayHeader) == "" {
		got.WantRejected(t, 409, "in_progress")
	}
	c.other.SendUntilFinal(t, req).WantReplayOf(t, res)
	c.WantBodyExecutions(t, req.Body, 1)
}

func testHTTP2(t *testing.T, c crossing) {
	req, client := payment("/pay"), harness.H2CClient(t)
	var bodies []string
	for _, p := range []*harness.ControlledProxy{c.origin, c.other} {
		r, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+p.Addr+req.Target, strings.NewReader(req.Body))
		r.Header = http.Header{"Idempotency-Key": {req.Key}, "X-Account": {"alice"}}
		res, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		res.Body.Close()
		if bodies = append(bodies, string(body)); err != nil || res.StatusCode != 201 || string(body) != bodies[0] {
			t.Errorf("got status %d, bodies %q, and error %v; want the same 201 twice", res.StatusCode, bodies, err)
		}
	}
	c.WantBodyExecutions(t, req.Body, 1)
}

// A duplicate must see the other step's record before that record expires, however long the pause lasts.
func TestPausedDuplicateSeesOtherStore(t *testing.T) {
	t.Parallel()
	const route = `  - {name: payments, path: /pay, identity_header: X-Account, missing_header: derive, key_from: [{fingerprint: 9s}]}`
	m := newMigration(t, harness.RedisStore(t), harness.RedisStore(t), route, route)
	first, second := m.startSteps(t)
	req := payment("/pay")
	req.Key = ""
	harness.DecodeControl[harness.Object](t, second.Call(t, "POST", "/pause?for=5m", ""), 200, "")
	pending := second.SendAsync(req)
	second.AwaitInFlight(t, 1)
	res := first.Send(t, req).WantFresh(t, 201)
	if got := pending.Wait(t); got.Status == 201 { // its first read was slow enough to find the record
		got.WantReplayOf(t, res)
	} else {
		got.WantRejected(t, 409, "in_progress")
	}
	m.WantExecutions(t, 1)
}
