package lifecycle

import (
	"net/http"
	"testing"

	"idemproxy/test/e2e/harness"
)

// The tests in this file run the configurations that configs/like/README.md recommends to users of
// a library or plugin. Package smoke tests the other files in that directory.

// startLike starts a proxy with a file of configs/like.
func startLike(t *testing.T, file string, up *harness.Upstream) *harness.Proxy {
	t.Helper()
	return harness.StartFile(t, file, up, "REDIS_URL="+harness.SharedRedis(t).URL, "IDEMPROXY_STORE_KEY_PREFIX="+harness.NewKey()+":")
}

// wantReplay sends r and checks that the response is a replay of the first response, marked with
// replayHeader. Headers listed in ignore are not compared.
func wantReplay(t *testing.T, p *harness.Proxy, r harness.Request, first *harness.Response, replayHeader string) {
	t.Helper()
	res := p.Send(t, r)
	if res.Get(replayHeader) != "true" {
		t.Fatalf("got\n%s\nwant a replay with %s: true", res, replayHeader)
	}
	res.WantEqual(t, first, replayHeader)
}

// wantReleasedBy checks that each of the given upstream statuses releases r's key.
func wantReleasedBy(t *testing.T, p *harness.Proxy, up *harness.Upstream, r harness.Request, statuses ...int) {
	t.Helper()
	before := len(up.Requests())
	for _, status := range statuses {
		up.SetHandler(harness.Text(status, "failed"))
		p.Send(t, r).WantFresh(t, status)
	}
	up.SetHandler(harness.Created)
	p.SendAndReplay(t, r, 201)
	up.WantExecutions(t, before+len(statuses)+1)
}

func TestExpressConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startLike(t, "configs/like/express.yaml", up)
	const asJSON = "Content-Type: application/json"
	order := harness.Request{Target: "/orders", Key: harness.NewKey(), Body: `{"tea":1,"cups":2}`, Header: []string{asJSON}}
	first := p.SendAndReplay(t, order, 201)
	order.Body = `{"cups": 2, "tea": 1}`
	p.Send(t, order).WantReplayOf(t, first)
	order.Body = `{"cups": 3, "tea": 1}`
	p.Send(t, order).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 1)

	for range 2 {
		p.Send(t, harness.Request{Target: "/orders", Body: "x"}).WantFresh(t, 201)
		p.Send(t, harness.Request{Method: "PUT", Target: "/orders", Key: order.Key, Body: "x"}).WantFresh(t, 201)
	}
	up.WantExecutions(t, 5)
	wantReleasedBy(t, p, up, harness.Request{Target: "/orders", Key: harness.NewKey(), Body: "x"}, 302, 404, 500, 503)
}

func TestLaravelConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		w.Header().Set("Set-Cookie", "session=1")
		harness.Created(w, r)
	})
	p := startLike(t, "configs/like/laravel.yaml", up)
	const replayHeader = "Idempotency-Replayed"
	pay := harness.Request{Target: "/api/payments", Key: harness.NewKey(), Body: `{"amount":1,"to":"x"}`, Header: []string{"Content-Type: application/json", "Authorization: Bearer 1|token-of-ann"}}
	first := p.Send(t, pay).WantFresh(t, 201)
	pay.Body = `{"to":"x", "amount":1}`
	wantReplay(t, p, pay, first, replayHeader)
	up.WantExecutions(t, 1)

	// Another user and an anonymous client can use the same key independently.
	pay.Header = []string{"Content-Type: application/json", "Authorization: Bearer 2|token-of-bob"}
	wantReplay(t, p, pay, p.Send(t, pay).WantFresh(t, 201), replayHeader)
	pay.Header = pay.Header[:1]
	wantReplay(t, p, pay, p.Send(t, pay).WantFresh(t, 201), replayHeader)
	up.WantExecutions(t, 3)

	// A stranger who guesses a key gets neither a guest's session nor a user's response.
	pay.Key = "order-1001"
	p.Send(t, pay).WantFresh(t, 201)
	if res := p.Send(t, pay); res.Status != 201 || res.Get("Set-Cookie") != "" {
		t.Errorf("got\n%s\nwant a replay without Set-Cookie", res)
	}
	user := harness.Request{Target: pay.Target, Key: "order-1002", Header: []string{"Cookie: laravel_session=ann"}}
	p.Send(t, user).WantFresh(t, 201)
	user.Header = nil
	p.Send(t, user).WantRejected(t, 409, "replay_scope")

	p.Send(t, harness.Request{Method: "DELETE", Target: "/api/payments"}).WantRejected(t, 400, "missing_key")
	for _, status := range []int{401, 404, 500, 503} {
		up.SetHandler(harness.Text(status, "failed"))
		pay.Key = harness.NewKey()
		wantReplay(t, p, pay, p.Send(t, pay).WantFresh(t, status), replayHeader)
	}
	up.WantExecutions(t, 9)
}

func TestDotNetConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startLike(t, "configs/like/dotnet.yaml", up)
	k := harness.NewKey()
	for _, method := range []string{"POST", "PATCH"} {
		p.SendAndReplay(t, harness.Request{Method: method, Target: "/api/orders", Header: []string{"IdempotencyKey: " + method + k}, Body: "x"}, 201)
	}
	p.Send(t, harness.Request{Target: "/api/orders", Header: []string{"IdempotencyKey: POST" + k}, Body: "y"}).WantRejected(t, 422, "key_reuse")
	p.Send(t, harness.Request{Target: "/api/orders", Body: "x"}).WantRejected(t, 400, "missing_key")
	up.WantExecutions(t, 2)
	p.Send(t, harness.Request{Method: "PUT", Target: "/api/orders", Body: "x"}).WantFresh(t, 201)
	wantReleasedBy(t, p, up, harness.Request{Target: "/api/orders", Key: harness.NewKey(), Body: "x"}, 302, 404, 500, 503)
}

func TestKongConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startLike(t, "configs/like/kong.yaml", up)
	k := "X-Idempotency-Key: " + harness.NewKey()
	for _, header := range [][]string{{k}, {k, "X-Consumer-ID: consumer-of-ann"}, {k, "X-Consumer-ID: consumer-of-bob"}} {
		p.SendAndReplay(t, harness.Request{Target: "/orders", Header: header, Body: "x"}, 201)
	}
	p.Send(t, harness.Request{Target: "/orders", Header: []string{k}, Body: "y"}).WantRejected(t, 422, "key_reuse")
	p.Send(t, harness.Request{Target: "/refunds", Header: []string{k}, Body: "x"}).WantRejected(t, 422, "key_reuse")
	up.WantExecutions(t, 3)
	for range 2 {
		p.Send(t, harness.Request{Target: "/orders", Body: "x"}).WantFresh(t, 201)
	}
	up.WantExecutions(t, 5)

	up.SetHandler(harness.Text(404, "none"))
	p.SendAndReplay(t, harness.Request{Target: "/orders", Header: []string{"X-Idempotency-Key: " + harness.NewKey()}, Body: "x"}, 404)
	wantReleasedBy(t, p, up, harness.Request{Target: "/orders", Header: []string{"X-Idempotency-Key: " + harness.NewKey()}, Body: "x"}, 500, 503)
}

// TestChangeoverConfig checks that the old middleware's 409 is not recorded.
func TestChangeoverConfig(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, harness.Created)
	p := startRecipe(t, recipe(t, "configs/like/README.md", "Switch without duplicates"), up)
	wantReleasedBy(t, p, up, harness.Request{Target: "/payments", Key: harness.NewKey(), Header: harness.AccountHeader()}, 401, 409)
}
