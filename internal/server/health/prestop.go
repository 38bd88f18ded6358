package health

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"idemproxy/internal/setting"
	"idemproxy/internal/task"
)

const (
	defaultPreStopDelay = 5 * time.Second
	maxPreStopDelay     = 5 * time.Minute
	maxPreStopWaiters   = 256
	preStopPoll         = 50 * time.Millisecond
)

// preStop serves the preStop hook of the upstream's container. It waits for the given delay, during
// which Kubernetes removes the pod from its Services, and then until the upstream can be stopped
// safely. The endpoint is unauthenticated, so it must not change any state.
func (m *Monitor) preStop(w http.ResponseWriter, r *http.Request) {
	delay := defaultPreStopDelay
	if query := r.URL.Query(); query.Has("delay") {
		var err error
		delay, err = time.ParseDuration(query.Get("delay"))
		if err != nil || delay < 0 || delay > maxPreStopDelay {
			writeLine(w, http.StatusBadRequest, "delay must be a duration between 0s and 5m, such as 5s")
			return
		}
	}
	defer m.preStops.Add(-1)
	if m.preStops.Add(1) > maxPreStopWaiters {
		writeLine(w, http.StatusTooManyRequests, "too many concurrent requests for /prestop")
		return
	}
	limit := delay + m.options.ShutdownGrace
	// replaces the server's WriteTimeout
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(limit + 10*time.Second))
	ctx, cancel := context.WithTimeout(r.Context(), limit)
	defer cancel()

	task.Sleep(ctx, delay)
	// Require two quiet polls in a row, because a connection becomes idle only after its request
	// has stopped counting as running.
	for quiet := 0; quiet < 2 && task.Sleep(ctx, preStopPoll); {
		quiet++
		if m.options.Pauses.InFlight() > 0 || m.options.Retiring() {
			quiet = 0
		}
	}
	running := m.options.Pauses.InFlight()
	switch {
	case r.Context().Err() != nil:
		panic(http.ErrAbortHandler)
	case ctx.Err() != nil && running > 0:
		writeLine(w, http.StatusServiceUnavailable, fmt.Sprintf("requests still running after %v: %d; consider increasing server.shutdown_grace", setting.FormatDuration(limit), running))
	default:
		writeLine(w, http.StatusOK, "no requests are running")
	}
}
