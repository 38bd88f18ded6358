package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/store/driver"
)

// If the store never accepts a result, each unknown outcome and each lost lease is counted exactly
// once.
func TestUnstoredResultsAreCountedOnce(t *testing.T) {
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/fails" {
			panic(http.ErrAbortHandler)
		}
	})
	for name, tc := range map[string]struct {
		path string
		// fenced is the write attempt, counting from 1, at which the claim is taken over, or 0 if
		// it never is.
		fenced int64
		want   string
	}{
		"response":                         {"/x", 0, `unknown_outcomes_total{cause="store",route="r"} 1`},
		"unknown outcome":                  {"/fails", 0, `unknown_outcomes_total{cause="connection",route="r"} 1`},
		"response, fenced immediately":     {"/x", 1, `lost_leases_total{route="r"} 1`},
		"response, fenced on retry":        {"/x", 2, `lost_leases_total{route="r"} 1`},
		"unknown outcome, fenced on retry": {"/fails", 2, `lost_leases_total{route="r"} 1; unknown_outcomes_total{cause="connection",route="r"} 1`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := options(url, ruleFor("/{rest...}", func(r *policy.Rule) { r.Name, r.Lease, r.TTL = "r", time.Second, time.Second }))
			var writes atomic.Int64
			o.Store = &faultyStore{o.Store, func(_ driver.ID, next driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
				if next.State != driver.Recorded && next.State != driver.Unknown {
					return swap()
				}
				if n := writes.Add(1); tc.fenced > 0 && n >= tc.fenced {
					return driver.Entry{State: driver.Claimed, Token: "another"}, false, nil
				}
				return driver.Entry{}, false, errors.New("lost")
			}}
			f := newTestProxy(t, o)
			f.send(post(tc.path, "k"))
			f.finish() // waits for the write retries, which stop when the claim expires
			if got := f.metrics("unknown_outcomes_total", "lost_leases_total"); got != tc.want {
				t.Errorf("got metrics %s, want %s", got, tc.want)
			}
		})
	}
}

// A lingeringWriter blocks its final write until the client has read everything and disconnected.
type lingeringWriter struct {
	http.ResponseWriter
	gone <-chan struct{}
	left int
}

func (w *lingeringWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *lingeringWriter) Write(b []byte) (int, error) {
	n, err := w.ResponseWriter.Write(b)
	if w.left -= n; w.left <= 0 {
		_ = http.NewResponseController(w.ResponseWriter).Flush()
		<-w.gone
	}
	return n, err
}

// clients_gone_total counts a client only if it disconnects before the response has been delivered.
func TestDisconnectAfterDeliveryIsNotCounted(t *testing.T) {
	const size = 100_000
	reached, proceed := make(chan struct{}), make(chan struct{})
	f := newTestProxy(t, options(serve(t, func(w http.ResponseWriter, r *http.Request) {
		reached <- struct{}{}
		<-proceed
		_, _ = io.WriteString(w, strings.Repeat("x", size))
	}), ruleFor("/x")))
	served, clients := make(chan struct{}), make(chan context.Context, 1)
	f.server.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() { served <- struct{}{} }()
		clients <- r.Context()
		f.ServeHTTP(&lingeringWriter{w, r.Context().Done(), size}, r)
	})
	for _, replayed := range []bool{false, true} {
		c := f.dial(post("/x", "k"))
		<-clients
		if !replayed {
			<-reached
			proceed <- struct{}{}
		}
		if _, err := io.ReadFull(c, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		c.Close()
		<-served
	}
	if got := f.metrics("clients_gone_total"); got != "" {
		t.Errorf("after complete responses: got %s, want no clients gone", got)
	}
	c := f.dial(post("/x", "other"))
	<-reached
	c.Close()
	<-(<-clients).Done() // wait for the server to notice the disconnect
	proceed <- struct{}{}
	<-served
	if got := f.metrics("clients_gone_total"); got != `clients_gone_total{route="/x"} 1` {
		t.Errorf("after a disconnect: got %q, want 1 client gone", got)
	}
}

// Over HTTP/2, net/http rejects even an empty write after a 204 response. The write error must not
// count as a client disconnect.
func TestNoBodyOverHTTP2(t *testing.T) {
	f := newTestProxy(t, options(serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }), ruleFor("/x")))
	for range 2 {
		if status := f.postOverHTTP2("/x", "k", ""); status != http.StatusNoContent {
			t.Fatalf("got status %d, want 204", status)
		}
	}
	f.finish()
	if got := f.metrics("clients_gone_total", "replays_total"); got != `replays_total{route="/x"} 1` {
		t.Errorf("got metrics %s, want 1 replay and no clients gone", got)
	}
}
