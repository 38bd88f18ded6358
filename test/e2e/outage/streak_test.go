package outage

import (
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// failThree starts a proxy whose service succeeds once, and then answers 500 to everything. It
// returns after three payments have failed.
func failThree(t *testing.T, upstream string) (*harness.Upstream, *harness.ControlledProxy) {
	t.Helper()
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartWithControl(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Upstream: upstream, Routes: harness.PaymentsRoute})
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 201)
	up.SetHandler(harness.Text(500, "the database is down"))
	for range 3 {
		p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 500)
	}
	return up, p
}

func TestStreakOf500sMakesKeysWait(t *testing.T) {
	t.Parallel()
	for name, upstream := range map[string]string{"default": "", "health_path ignores the database": healthPath} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			up, p := failThree(t, upstream)
			p.AwaitLog(t, "streak of 500s began")
			if status := string(p.Call(t, "GET", "/api/status", "").Body); !strings.Contains(status, `"error_streak"`) {
				t.Errorf("the status does not show the streak: %s", status)
			}

			// The next key is a trial, which shows that the probe has missed an outage.
			p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 500)
			p.AwaitLog(t, "streak of 500s continues", "health_path", "checks the database and fails fast")

			up.SetHandler(harness.Created)
			payment := harness.Request{Key: harness.NewKey(), Body: harness.Unique("order")}
			p.SendAndReplay(t, payment, 201)
			up.WantBodyExecutions(t, payment.Body, 1)
			p.AwaitLog(t, "streak of 500s ended", `"failed":4`, "keys list --failed")
			harness.Eventually(t, "a key to have waited", func() bool { return p.Waits(t, "upstream") > 0 })
			if status := string(p.Call(t, "GET", "/api/status", "").Body); strings.Contains(status, `"error_streak"`) {
				t.Errorf("the status still shows the streak: %s", status)
			}
		})
	}
}

func TestNoProbeTurnsStreakOff(t *testing.T) {
	t.Parallel()
	_, p := failThree(t, "health_path: none")
	p.Send(t, harness.Request{Key: harness.NewKey()}).WantFresh(t, 500)
	p.AwaitInFlight(t, 0)
	if p.Waits(t, "upstream") > 0 || strings.Contains(p.Log.String(), "streak of") {
		t.Error("a streak has been reported, or has made a key wait")
	}
}
