package backlog

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// The new version answers 500, and the pause ends before the operator has rolled it back.
func TestFailedDeployLosesNothing(t *testing.T) {
	t.Parallel()
	deploy := func(t *testing.T, s *shop, endPause func()) {
		t.Helper()
		s.failure.Store(http.StatusInternalServerError)
		payments := paySteadily(s.Proxy, 40, 0)
		s.AwaitInFlight(t, float64(len(payments)))
		endPause()
		s.repair(t, payments)
		s.wantLostAtMost(t, 0, payments)
	}
	t.Run("pause expires", func(t *testing.T) {
		t.Parallel()
		s := startShop(t, harness.Patient)
		s.Call(t, "POST", "/pause?for=8s", "").WantFresh(t, 200)
		deploy(t, s, func() {})
	})
	t.Run("pause is interrupted", func(t *testing.T) {
		t.Parallel()
		s, token := startShop(t, harness.Patient), filepath.Join(t.TempDir(), "token")
		harness.WriteFile(t, token, harness.ControlToken)
		var stdout testenv.Output
		cmd := harness.Command("pause", "--control", s.ControlAddr, "--token-file", token, "--for", "4m", "--stdin")
		cmd.Stdout = &stdout
		stdin, err := cmd.StdinPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			stdin.Close()
			_ = cmd.Process.Kill()
			_ = cmd.Wait()
		})
		harness.Eventually(t, "the pause", func() bool { return stdout.String() == "paused\n" })
		deploy(t, s, func() { _ = cmd.Process.Signal(os.Interrupt) })
	})
}

// An application server opens its port before it has deployed the application.
func TestNotFoundAtStartupLosesNothing(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Patient)
	s.port.Close()
	payments := paySteadily(s.Proxy, 40, 0)
	s.AwaitWaitingFor(t, "upstream", float64(len(payments)))
	s.failure.Store(http.StatusNotFound)
	probes := len(s.up.Probes())
	listen(t, s.port)
	harness.Eventually(t, "several probes or a failure", func() bool { return len(s.up.Probes()) > probes+5 || answered(payments) > 0 })
	s.repair(t, payments)
	s.wantLostAtMost(t, 0, payments)
}

func TestDistrustedHealthPathDoesNotHoldPause(t *testing.T) {
	t.Parallel()
	s := start(t, harness.Config{Store: harness.MemoryStore(), Upstream: "health_path: /wrong", Routes: harness.PaymentsRoute})
	s.gate.Open()
	s.up.SetProbeHandler(harness.Text(503, ""))
	wantPaid(t, s.up, pay(s.Proxy))
	s.AwaitLog(t, "upstream probe is unreliable")

	s.Call(t, "POST", "/pause?for=30s", "").WantFresh(t, 200)
	held := pay(s.Proxy)
	s.AwaitWaitingFor(t, "pause", 1)
	s.Call(t, "POST", "/resume", "").WantFresh(t, 200) // fails if the pause expires first
	wantPaid(t, s.up, held)
}

// Operators often restart a service because it hangs.
func TestPauseBeginsWhileProbeHangs(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Patient)
	s.up.SetProbeHandler(harness.Gated(s.gate, s.handle))
	earlier := len(s.up.Probes())
	s.pause().Wait(t).WantFresh(t, 200)
	held := pay(s.Proxy)
	s.AwaitWaitingFor(t, "pause", 1)
	for _, probe := range s.up.Probes()[earlier:] {
		if probe.Ctx.Err() != nil {
			t.Error("the pause began only after a probe had timed out")
		}
	}
	s.gate.Open()
	s.Call(t, "POST", "/resume", "").WantFresh(t, 200)
	wantPaid(t, s.up, held)
}
