package lifecycle

import (
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests have several processes on one store.

func TestFiftyClientsAtTwoReplicas(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		g := harness.NewGate(t)
		up := harness.NewUpstream(t, harness.Gated(g, harness.Created))
		s := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		replicas := []*harness.Proxy{harness.Start(t, s), harness.Start(t, s)}
		req := harness.Request{Key: harness.NewKey(), Body: `{"amount":100}`}

		const clients = 50
		responses := make(chan harness.Result, clients)
		for i := range clients {
			d := replicas[i%2].SendAsync(req)
			go func() { responses <- <-d }()
		}
		var first *harness.Response
		refused := 0
		for range clients {
			got := harness.Receive(t, "response", responses)
			if got.Err != nil {
				t.Fatal(got.Err)
			}
			if got.Response.Status == 201 {
				if first != nil {
					t.Fatal("a second 201")
				}
				first = got.Response.WantFresh(t, 201)
				continue
			}
			got.Response.WantRejected(t, 409, "in_progress")
			if refused++; refused == clients-1 {
				g.Open() // all others were refused while the one ran
			}
		}
		if first == nil || refused != clients-1 {
			t.Fatalf("%d were refused, want %d; the one that ran: %v", refused, clients-1, first)
		}
		up.WantExecutions(t, 1)

		var again []harness.Pending
		for i := range clients {
			again = append(again, replicas[i%2].SendAsync(req))
		}
		for _, d := range again {
			d.Wait(t).WantReplayOf(t, first)
		}
		up.WantExecutions(t, 1)
	})
}

// Clients that come again and again, to replicas that come and go.
func TestManyKeysManyClients(t *testing.T) {
	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
		const keys, tries = 25, 8
		requests := make([]harness.Request, keys)
		responses := make([][]harness.Pending, keys)
		for i := range requests {
			requests[i] = harness.Request{Key: harness.NewKey(), Body: harness.NewKey()}
		}
		for range tries {
			for i, r := range requests {
				responses[i] = append(responses[i], p.SendAsync(r))
			}
		}
		for i, r := range requests {
			var first *harness.Response
			for _, d := range responses[i] {
				res := d.Wait(t)
				switch {
				case res.Status == 409:
					res.WantRejected(t, 409, "in_progress")
				case len(res.Values(harness.ReplayHeader)) == 0 && first == nil:
					first = res.WantFresh(t, 201)
				case len(res.Values(harness.ReplayHeader)) == 0:
					t.Errorf("a second response that is no replay:\n%s", res)
				}
			}
			if first == nil {
				t.Fatal("nobody got the response")
			}
			p.Send(t, r).WantReplayOf(t, first)
			up.WantBodyExecutions(t, r.Body, 1)
		}
		up.WantExecutions(t, keys)
	})
}

// Nothing is delivered before it is recorded: who has a response finds it everywhere.
func TestAResponseIsRecordedBeforeItIsDelivered(t *testing.T) {
	harness.ForEachSharedStore(t, func(t *testing.T, shared harness.Store) {
		up := harness.NewUpstream(t, harness.Created)
		s := harness.Config{Store: shared, UpstreamURL: up.URL, Routes: harness.PaymentsRoute}
		a, b := harness.Start(t, s), harness.Start(t, s)
		for i := range 50 {
			req := harness.Request{Key: harness.NewKey(), Body: "x"}
			first := a.Send(t, req).WantFresh(t, 201)
			b.Send(t, req).WantReplayOf(t, first)
			up.WantExecutions(t, i+1)
		}
	})
}

// The only process of its kind ends, and is killed; what it recorded is there again.
func TestReplayAfterTheEndOfTheOnlyProcess(t *testing.T) {
	harness.ForEachPersistentStore(t, func(t *testing.T, s harness.Store) {
		up, p := harness.StartWithUpstream(t, s, harness.Created, harness.PaymentsRoute)
		req := harness.Request{Key: harness.NewKey(), Body: "x"}
		first := p.SendAndReplay(t, req, 201)
		p.Restart()
		p.Send(t, req).WantReplayOf(t, first)
		p.Kill()
		p.Relaunch()
		p.Send(t, req).WantReplayOf(t, first)
		up.WantExecutions(t, 1)
	})
}
