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

// TestEndsThatTheStoreNeverTakes: each unknown outcome and each lost lease is counted once.
func TestEndsThatTheStoreNeverTakes(t *testing.T) {
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/fails" {
			panic(http.ErrAbortHandler)
		}
	})
	for name, tc := range map[string]struct {
		path   string
		fenced int64 // the first end that finds the claim to be another's; 0 for none
		want   string
	}{
		"a response":                      {"/x", 0, `unknown_outcomes_total{cause="store",route="r"} 1`},
		"an unknown outcome":              {"/fails", 0, `unknown_outcomes_total{cause="connection",route="r"} 1`},
		"a response, fenced at once":      {"/x", 1, `lost_leases_total{route="r"} 1`},
		"a response, fenced later":        {"/x", 2, `lost_leases_total{route="r"} 1`},
		"an unknown outcome, fenced soon": {"/fails", 2, `lost_leases_total{route="r"} 1; unknown_outcomes_total{cause="connection",route="r"} 1`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := options(url, ruleFor("/{rest...}", func(r *policy.Rule) { r.Name, r.Lease, r.TTL = "r", time.Second, time.Second }))
			var ends atomic.Int64
			o.Store = &faultyStore{o.Store, func(_ driver.ID, next driver.Entry, swap func() (driver.Entry, bool, error)) (driver.Entry, bool, error) {
				if next.State != driver.Recorded && next.State != driver.Unknown {
					return swap()
				}
				if n := ends.Add(1); tc.fenced > 0 && n >= tc.fenced {
					return driver.Entry{State: driver.Claimed, Token: "another"}, false, nil
				}
				return driver.Entry{}, false, errors.New("lost")
			}}
			f := newFront(t, o)
			f.send(post(tc.path, "k"))
			f.finish() // it gives up with the claim
			if got := f.counted("unknown_outcomes_total", "lost_leases_total"); got != tc.want {
				t.Errorf("counted %s, want %s", got, tc.want)
			}
		})
	}
}

// A lingeringWriter lets its handler end only after the client, having read all, is gone.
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

// TestClientsThatReadAllAreNotGone: only who leaves before the response was delivered is.
func TestClientsThatReadAllAreNotGone(t *testing.T) {
	const size = 100_000
	reached, proceed := make(chan struct{}), make(chan struct{})
	f := newFront(t, options(serve(t, func(w http.ResponseWriter, r *http.Request) {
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
	if got := f.counted("clients_gone_total"); got != "" {
		t.Errorf("clients that read everything: %s", got)
	}
	c := f.dial(post("/x", "other"))
	<-reached
	c.Close()
	<-(<-clients).Done() // the server has noticed
	proceed <- struct{}{}
	<-served
	if got := f.counted("clients_gone_total"); got != `clients_gone_total{route="/x"} 1` {
		t.Errorf("a client that left: %q", got)
	}
}

// TestNoBodyOverHTTP2: net/http refuses to write even nothing after a 204 there, and the client
// has everything all the same.
func TestNoBodyOverHTTP2(t *testing.T) {
	f := newFront(t, options(serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }), ruleFor("/x")))
	for range 2 {
		if status := f.postOverHTTP2("/x", "k", ""); status != http.StatusNoContent {
			t.Fatalf("status %d", status)
		}
	}
	f.finish()
	if got := f.counted("clients_gone_total", "replays_total"); got != `replays_total{route="/x"} 1` {
		t.Errorf("counted %s", got)
	}
}
