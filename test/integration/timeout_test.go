package integration

import (
	"net"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// claimUpdates counts the renewals of claims, which include the note that a client has
// disconnected.
const claimUpdates = `store_duration_seconds_count{op="renew"}`

// When nginx's proxy_read_timeout ends, nginx responds with 504 and closes its connection to
// idemproxy. With default settings, the client's retry then waits for the first request and gets
// its response.
func TestRetryAfterGatewayTimeout(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Gated(g, harness.Created), harness.PaymentsRoute)
	// Only the first attempt has a short timeout, so that the retry cannot time out on a busy
	// machine.
	impatient := testenv.FreeAddr()
	o := documentedNginx(t)
	o.config = strings.Replace(o.config, "  server {", "  server { listen "+impatient+"; location / { proxy_pass http://next; proxy_set_header Host $http_host; proxy_read_timeout 2s; } }\n  server {", 1)
	from := testenv.FreeAddr()
	o.start(t, from, p.Addr)

	req := harness.Request{Key: harness.NewKey()}
	p.Addr = impatient
	if res := p.Send(t, req); res.Status != 504 || !strings.HasPrefix(res.Get("Server"), "nginx") {
		t.Fatalf("the first attempt got\n%s\nwant nginx's 504", res)
	}
	g.AwaitArrival(t)
	p.Addr = from
	checkRetryWaits(t, p, g, req)
	up.WantExecutions(t, 1)
}

// A retry takes the place of a client that has disconnected only if the gateway passes the
// disconnect on.
func TestRetryAfterDisconnectBehindGateways(t *testing.T) {
	t.Parallel()
	type starter func(t *testing.T, p *harness.Proxy) (addr string)
	other := func(o otherProxy) starter {
		return func(t *testing.T, p *harness.Proxy) string {
			_, admin, _ := net.SplitHostPort(p.AdminAddr)
			o.config = strings.ReplaceAll(o.config, "ADMIN", admin)
			from := testenv.FreeAddr()
			o.start(t, from, p.Addr)
			return from
		}
	}
	haproxy := func(option string) starter {
		return other(otherProxy{program: "haproxy", args: "-db -f DIR/config", config: strings.ReplaceAll(haproxyConfig, "MORE", "\n  "+option)})
	}
	caddy := func(options ...string) starter {
		return func(t *testing.T, p *harness.Proxy) string { return startCaddy(t, p.Addr, options...) }
	}
	traefik := documentedTraefik(t)
	traefik.config = strings.Replace(traefik.config, "Host(`api.example.com`)", "PathPrefix(`/`)", 1)
	for _, tc := range []struct {
		name             string
		start            starter
		passesDisconnect bool
	}{
		{"nginx", other(documentedNginx(t)), true},
		{"Traefik", other(traefik), true},
		{"Caddy", caddy(), true},
		{"Caddy with flush_interval -1", caddy("flush_interval -1"), false},
		{"HAProxy", haproxy(""), false},
		{"HAProxy with abortonclose", haproxy("option abortonclose"), true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, harness.PaymentsRoute)
			p.Addr = tc.start(t, p)
			harness.Eventually(t, tc.name+" to be ready", func() bool { return p.Send(t, harness.Request{Target: "/free"}).Status == 201 })

			g := harness.NewGate(t)
			up.SetHandler(harness.Gated(g, harness.Created))
			req := harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
			first := p.Open(t, req)
			g.AwaitArrival(t)
			first.Close()
			if tc.passesDisconnect {
				checkRetryWaits(t, p, g, req)
			} else {
				for range 5 { // the round trips give a late disconnect time to arrive
					p.Send(t, req).WantRejected(t, 409, "in_progress")
				}
				g.Open()
				wantReplayed(t, p.SendUntilFinal(t, req))
			}
			up.WantBodyExecutions(t, req.Body, 1)
		})
	}
}

// checkRetryWaits checks that a retry of req, whose first attempt is abandoned and held at g, waits
// and gets the response.
func checkRetryWaits(t *testing.T, p *harness.Proxy, g *harness.Gate, req harness.Request) {
	t.Helper()
	p.AwaitMetricAtLeast(t, claimUpdates, 1)
	retry := p.SendAsync(req)
	harness.Eventually(t, "the retry to wait or end", func() bool {
		return len(retry) > 0 || p.Metric(t, `idemproxy_waiting{reason="duplicate",route="payments"}`) > 0
	})
	g.Open()
	wantReplayed(t, retry.Wait(t))
}

func wantReplayed(t *testing.T, res *harness.Response) {
	t.Helper()
	if res.Status != 201 || res.Get(harness.ReplayHeader) != "true" {
		t.Errorf("the retry got\n%s\nwant a replayed 201", res)
	}
}
