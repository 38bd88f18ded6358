package compat

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

const (
	clients            = 8
	operationsPerStage = 100
)

// rollingRoutes has a route for each kind of key.
const rollingRoutes = `
  - {name: header, path: /header, ` + rollingSettings + `}
  - {name: json, path: /json, ` + rollingSettings + `, ` + deriveFrom + `[{json: /id}]}
  - {name: form, path: /form, ` + rollingSettings + `, ` + deriveFrom + `[{form: id}]}
  - {name: xml, path: /xml, ` + rollingSettings + `, ` + deriveFrom + `[{xml: /pay/id}], fingerprint: {body: xml}}
  - {name: fingerprint, path: /fingerprint, ` + rollingSettings + `, ` + deriveFrom + `[{fingerprint: 1h}]}`

const rollingSettings = `scope_by_route: true, identity_header: X-Account, max_response_body: 4MiB`

// TestUpgradeAndRollbackUnderLoad replaces two instances of the previous release with this version
// one at a time, and then rolls them back. Meanwhile, clients send every operation to both
// instances, and retry operations from earlier stages. Afterward, both versions must have every
// result.
func TestUpgradeAndRollbackUnderLoad(t *testing.T) {
	harness.ForEachSharedStore(t, testUpgradeAndRollback)
}

func testUpgradeAndRollback(t *testing.T, s harness.Store) {
	up := harness.NewUpstream(t, execute)
	cfg := rollingConfig(s, up)
	l := &load{t: t}
	for i := range l.instances {
		l.instances[i].Store(start(t, oldBinary(), cfg).Proxy)
	}
	stop := l.start()
	defer stop()
	l.awaitStage()
	for _, binary := range []string{newBinary(), oldBinary()} {
		for i := range l.instances {
			l.instances[i].Swap(start(t, binary, cfg).Proxy).Stop()
			l.awaitStage()
		}
	}
	stop()

	// Retry everything once more on each version.
	l.instances[1].Swap(start(t, newBinary(), cfg).Proxy).Stop()
	l.retryAll(0)
	l.retryAll(1)
	l.wantOneExecutionEach(up)
}

// TestFileUpgradeAndRollbackUnderLoad does the same with a file store. Only one process can open
// the file, so each version stops before the next one starts, and the clients retry meanwhile.
func TestFileUpgradeAndRollbackUnderLoad(t *testing.T) {
	t.Parallel()
	up := harness.NewUpstream(t, execute)
	cfg := rollingConfig(harness.FileStoreAt(filepath.Join(t.TempDir(), "keys.db")), up)
	l := &load{t: t}
	replace := func(binary string) {
		if p := l.instances[0].Load(); p != nil {
			p.Stop()
		}
		p := start(t, binary, cfg).Proxy
		l.instances[0].Store(p)
		l.instances[1].Store(p)
	}

	replace(oldBinary())
	stop := l.start()
	defer stop()
	l.awaitStage()
	for _, binary := range []string{newBinary(), oldBinary()} {
		replace(binary)
		l.awaitStage()
	}
	stop()

	l.retryAll(0)
	replace(newBinary())
	l.retryAll(0)
	l.wantOneExecutionEach(up)
}

func rollingConfig(s harness.Store, up *harness.Upstream) harness.Config {
	return harness.Config{Store: s, UpstreamURL: up.URL, Routes: rollingRoutes, Server: "shutdown_grace: 50s", Log: "level: warn"}
}

// retryAll sends every operation so far to one instance.
func (l *load) retryAll(instance int) {
	l.t.Helper()
	for op := range operation(l.started.Load()) {
		if err := l.send(op, instance); err != nil {
			l.t.Fatal(err)
		}
	}
}

func (l *load) wantOneExecutionEach(up *harness.Upstream) {
	l.t.Helper()
	total := operation(l.started.Load())
	executions := map[string]int{}
	for _, r := range up.Requests() {
		executions[string(r.Body)]++
	}
	for op := range total {
		if n := executions[op.request().Body]; n != 1 {
			l.t.Fatalf("operation %d was executed %d times, want once", op, n)
		}
	}
	l.t.Logf("%d operations were executed once each", total)
}

// An operation is a numbered request. The number determines its kind of key, and how the upstream
// responds.
type operation int

func (op operation) request() harness.Request {
	request := func(target, contentType, format string) harness.Request {
		return harness.Request{
			Target: target, Body: fmt.Sprintf(format, op+1),
			Header: []string{"X-Account: acme", "Content-Type: " + contentType, fmt.Sprintf("X-Operation: %d", op)},
		}
	}
	switch op % 7 { // coprime to the 25 of response, so that each kind of key gets each response
	case 0:
		return request("/json", "application/json", `{"id":%d}`)
	case 1:
		return request("/form", "application/x-www-form-urlencoded", "id=%d")
	case 2:
		return request("/xml", "text/xml", "<pay><id>%d</id></pay>")
	case 3:
		return request("/fingerprint", "text/plain", "identical %d")
	case 4:
		req := request("/header", "text/plain", "random %d")
		req.Key = fmt.Sprintf("%08x-9c1d-4e7b-a3f5-6b2d8e4c7a19", uint32(op)*2654435761) // a UUID of version 4
		return req
	default:
		req := request("/header", "text/plain", "%d")
		req.Key = fmt.Sprintf("key-%d", op)
		return req
	}
}

// response returns the upstream's response. A nil body means that the upstream drops the
// connection.
func (op operation) response() (contentType string, body []byte) {
	switch op % 25 {
	case 0:
		return "application/zip", harness.RandomBody(int(op), harness.MiB+1)
	case 1, 2, 3:
		return "text/event-stream", bytes.Repeat(fmt.Appendf(nil, "data: %d\n\n", op), 1000)
	case 4, 5, 6:
		return "", nil
	default:
		return "application/json", fmt.Appendf(nil, `{"operation":%d}`, op)
	}
}

// execute is the upstream's handler.
func execute(w http.ResponseWriter, r *harness.UpstreamRequest) {
	n, _ := strconv.Atoi(r.Header.Get("X-Operation"))
	if contentType, body := operation(n).response(); body != nil {
		respond(contentType, body)(w, r)
	} else {
		harness.DropConnection()(w, r)
	}
}

// A load sends operations to two instances, which the test may replace at any time.
type load struct {
	t                 *testing.T
	instances         [2]atomic.Pointer[harness.Proxy]
	started, finished atomic.Int64
}

// start runs the clients and returns a function that stops them. A client stops at its first error.
func (l *load) start() (stop func()) {
	ctx, cancel := context.WithCancel(l.t.Context())
	var wg sync.WaitGroup
	for range clients {
		wg.Go(func() {
			for ctx.Err() == nil {
				if err := l.next(); err != nil {
					l.t.Error(err)
					return
				}
				l.finished.Add(1)
			}
		})
	}
	return func() {
		cancel()
		wg.Wait()
	}
}

// next sends a new operation to both instances, and then retries a random earlier operation. Half
// of the new operations race for their claim, and the rest alternate between the instances.
func (l *load) next() error {
	op := operation(l.started.Add(1) - 1)
	first := int(op % 2)
	result := make(chan error, 1)
	if op%4 < 2 {
		go func() { result <- l.send(op, first) }()
	} else {
		result <- l.send(op, first)
	}
	return errors.Join(l.send(op, 1-first), <-result, l.send(rand.N(op+1), first))
}

// send retries op on one instance until it gets a final response, and checks that response.
func (l *load) send(op operation, instance int) error {
	var res *harness.Response
	var err error
	if !harness.Poll(func() bool {
		p := l.instances[instance].Load()
		if res, err = harness.RoundTrip(p.Addr, op.request()); err != nil {
			return false
		}
		code := harness.ParseProblem(res).Code
		return code == "record_unreadable" || res.Status != 503 && code != "in_progress"
	}) {
		return fmt.Errorf("operation %d got no final response; the last attempt returned %v, %w", op, res, err)
	}
	_, body := op.response()
	switch code := harness.ParseProblem(res).Code; {
	case body == nil && code != "upstream_failed" && code != "outcome_unknown":
		return fmt.Errorf("operation %d: want an unknown outcome, got:\n%s", op, res)
	case body != nil && (res.Status != 201 || !bytes.Equal(res.Body, body)):
		return fmt.Errorf("operation %d: want the upstream's response, got:\n%s", op, res)
	}
	return nil
}

// awaitStage waits until the clients have finished operationsPerStage more operations.
func (l *load) awaitStage() {
	l.t.Helper()
	target := l.finished.Load() + operationsPerStage
	harness.Eventually(l.t, "more operations", func() bool { return l.finished.Load() >= target || l.t.Failed() })
	if l.t.Failed() {
		l.t.FailNow()
	}
}
