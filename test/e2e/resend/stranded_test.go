package resend

import (
	"net/http"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// timeOut sends req, which the service commits. The proxy does not retry the 504 itself.
func (s *service) timeOut(t *testing.T, p *harness.Proxy, req harness.Request) harness.Request {
	t.Helper()
	s.sendWith(t, p, req, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		s.commit(r)
		w.WriteHeader(504)
	}).WantFresh(t, 504)
	return req
}

func TestMaintenancePageIsNotTheResult(t *testing.T) {
	for name, page := range map[string]harness.Handler{
		"small":  harness.Text(200, "back soon"),
		"empty":  harness.Text(204, ""),
		"large":  harness.Text(200, strings.Repeat("x", 2*harness.MiB)),
		"stream": harness.Hijack("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: back soon\n\n"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, p := start(t, harness.MemoryStore(), route())
			req := s.timeOut(t, p, newPayment())
			s.sendWith(t, p, req, page).WantRejected(t, 503, "outcome_unknown")
			p.AwaitMetrics(t, map[string]float64{`missing_operation_ids_total{route="payments"}`: 1})
			p.Send(t, req).WantRejected(t, 409, "outcome_unknown")
			s.want(t, req, 2, 1)
		})
	}
}

func TestResendDeliversOnlyRejectedCredentials(t *testing.T) {
	t.Parallel()
	for statuses, want := range map[string]int{"[401, 400, 403]": 403, "[401, 400]": 503} {
		s, p := start(t, harness.MemoryStore(), route("release_statuses: "+statuses))
		req := s.timeOut(t, p, newPayment())
		s.sendWith(t, p, req, harness.Text(403, "token expired")).WantFresh(t, want)
		s.sendWith(t, p, req, harness.Text(400, "already exists")).WantRejected(t, 503, "outcome_unknown")
		p.Send(t, req).WantFresh(t, 201)
		p.AwaitMetrics(t, map[string]float64{`resends_total{route="payments"}`: 3}) // the key stayed unknown
		s.want(t, req, 4, 1)
	}
}

func TestReloadThatStrandsKeysIsLogged(t *testing.T) {
	const message = "reload leaves unknown outcomes unresolved"
	for name, edited := range map[string]string{
		"name":    strings.Replace(route(), "payments", "renamed", 1),
		"host":    route("host: service.example"),
		"path":    strings.Replace(route(), "/pay,", `"/{name}",`, 1),
		"methods": route("methods: [POST]"),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, p := start(t, harness.MemoryStore(), route())
			reloads := 0.0
			reload := func(routes string) {
				p.Reconfigure(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: s.URL, Routes: routes})
				p.Reload()
				reloads++
				p.AwaitReloads(t, "success", reloads)
			}
			req := s.timeOut(t, p, newPayment())
			reload(route("ttl: 48h"))
			if p.AwaitLog(t, "configuration reloaded"); strings.Contains(p.Log.String(), message) {
				t.Error("a harmless edit was reported")
			}
			reload(edited)
			p.AwaitLog(t, message, `"route":"payments"`)
			if res := p.Send(t, req); harness.ParseProblem(res).Code != "outcome_unknown" {
				t.Fatalf("want outcome_unknown; the response:\n%s", res)
			}
			reload(route())
			p.Send(t, req).WantFresh(t, 201)
			s.want(t, req, 2, 1)
		})
	}
}

func TestSubtreeIsAWarning(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]bool{"/payments/": true, "/payments/{rest...}": true, "/payments/{$}": false, "/payments/{id}/refund": false} {
		file := t.TempDir() + "/idemproxy.yaml"
		harness.WriteFile(t, file, "store: {type: memory}\n"+`routes: [{name: payments, path: "`+path+`", on_unknown_outcome: resend}]`)
		_, stdout, stderr := harness.Run(t, "validate", "-c", file)
		if got := strings.Contains(stdout+stderr, "write /payments/{$}"); got != want {
			t.Errorf("%s: got warning %v, want %v:\n%s%s", path, got, want, stdout, stderr)
		}
	}
}
