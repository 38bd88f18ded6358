package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/proxy/problem"
)

// observe forwards a request as if there were no rule. Beside it, one goroutine simulates guard: it
// claims and completes under IDs of its own, and keeps no response.
func (p *Proxy) observe(x exchange, began time.Time) {
	s := &simulation{proxy: p, exchange: x, bodies: make(chan observedBody, 1), ends: make(chan observedEnd, 1), known: make(chan struct{})}
	requests := make(chan outcome, 1)
	var took time.Duration
	snapshot := *x.r
	snapshot.Trailer = x.r.Trailer.Clone() // net/http writes to the original while the body is forwarded
	p.active.background.Go(func(ctx context.Context) {
		var o outcome
		defer func() { // also after a panic
			close(s.known)
			passed := <-requests
			passed.would, passed.unguarded, passed.id, passed.err = o.would, o.unguarded, o.id, errors.Join(passed.err, o.err)
			p.report(x, passed, took)
			select {
			case body := <-s.bodies: // that was of no interest
				body.memory.Release()
			default:
			}
		}()
		o = s.guard(ctx, &snapshot)
	})
	o := p.run(x, s.forward)
	s.end(observedEnd{reason: policy.ReasonUpstreamFailed, unknown: metrics.CauseBody}) // unless it is known better
	took = time.Since(began)
	requests <- o
	if o.aborted {
		panic(http.ErrAbortHandler)
	}
}

// A simulation finds out what mode enforce would have done with a request.
type simulation struct {
	exchange
	proxy    *Proxy
	bodies   chan observedBody // takes the request's body when it has passed
	ends     chan observedEnd  // takes the end of the request
	known    chan struct{}     // closed when that is known, and the store has what is to be kept
	frees    bool              // the response means "not processed"; to be read after ends
	streams  bool              // the response takes as long as its client listens; the same
	location *url.URL          // of a 307 or 308; valid after a receive from ends
}

// An observedBody is what is known of a request's body.
type observedBody struct {
	bytes   []byte
	trailer http.Header   // nil unless the body was read to EOF
	part    bool          // the upstream did not read all of it
	reason  policy.Reason // why enforce would have refused it
	memory  limits.Reservation
}

// An observedEnd is how a request ended.
type observedEnd struct {
	status    int
	notStored bool
	reason    policy.Reason // why the upstream gave no response
	unknown   string        // the cause, if the outcome is unknown then
}

// guard simulates Proxy.guard for r, a private copy of the request.
func (s *simulation) guard(ctx context.Context, r *http.Request) outcome {
	var body observedBody
	defer body.memory.Release()
	req, rejection := s.proxy.validator(s.route, func() ([]byte, *policy.Rejection) {
		if body = <-s.bodies; body.reason != "" {
			return nil, &policy.Rejection{Reason: body.reason}
		}
		if body.trailer != nil {
			r.Trailer = body.trailer
		}
		return body.bytes, nil
	}).validate(r)
	rule, op := s.route.rule, req.op
	switch {
	case rejection != nil:
		return outcome{would: string(rejection.Reason), err: rejection.Err}
	case op.ID == "":
		return outcome{would: string(passedThrough), unguarded: op.Unguarded}
	}
	if body.part {
		op.Fingerprint = policy.Fingerprint{} // it counts as any body
	}
	sent, d := time.Now(), s.proxy.ledger.Claim(ctx, rule, op)
	op = d.Operation
	switch {
	case d.Replay != nil:
		return outcome{id: op.ID, would: string(replayed)}
	case d.Rejection != nil && d.Rejection.Reason == policy.ReasonStoreUnavailable && rule.OnStoreFailure == policy.StorePassThrough:
		return outcome{id: op.ID, would: string(passedThrough), err: d.Rejection.Err}
	case d.Rejection != nil:
		return outcome{id: op.ID, would: string(d.Rejection.Reason), err: d.Rejection.Err}
	}
	end := <-s.ends
	if end.reason == "" && !end.notStored && !s.streams && time.Since(sent) > s.proxy.responseTimeout(rule) {
		end.reason, end.unknown = policy.ReasonUpstreamTimeout, metrics.CauseTimeout
	}
	would, err := s.settle(ctx, d.Claim, end)
	return outcome{id: op.ID, would: would, err: err}
}

// settle ends the claim as enforce would, and returns the outcome.
func (s *simulation) settle(ctx context.Context, claim *dedup.Claim, end observedEnd) (string, error) {
	if s.location != nil {
		claim.RedirectsTo(s.location.RequestURI())
	}
	would := string(executed)
	settle := func(ctx context.Context) error {
		return claim.Complete(ctx, &dedup.Record{NotStored: end.notStored, Time: time.Now(), Status: end.status})
	}
	switch {
	case s.frees && end.status == http.StatusUnauthorized:
		would, settle = string(released), claim.ReleaseUnauthenticated
	case end.reason == policy.ReasonUpstreamUnreachable, end.reason == "" && s.frees:
		would, settle = cmp.Or(string(end.reason), string(released)), claim.Release
	case end.reason != "":
		would = string(end.reason)
		settle = func(ctx context.Context) error { return claim.Unknown(ctx, end.unknown) }
	case s.route.rule.Unknown(end.status):
		would = string(failed)
		settle = func(ctx context.Context) error { return claim.Unknown(ctx, metrics.CauseGateway) }
	}
	err := settle(ctx)
	if err != nil && !errors.Is(err, dedup.ErrFenced) {
		s.proxy.active.background.Go(func(ctx context.Context) { _ = claim.Persist(ctx, settle) })
	}
	return would, err
}

// forward forwards the request, and looks at what passes.
func (s *simulation) forward(x exchange) outcome {
	o := outcome{result: passedThrough}
	if x.r.ContentLength == 0 {
		s.bodies <- observedBody{}
	} else {
		body := &passingBody{ReadCloser: x.r.Body, simulation: s, renewed: time.Now()}
		body.memory = s.proxy.limits.Reserve()
		x.r.Body = body
		defer func() {
			body.mu.Lock()
			defer body.mu.Unlock()
			body.end(observedBody{part: true})
		}()
	}
	rp := s.proxy.forwarder.reverseProxy(s.proxy.forwarder.upstream.Unguarded)
	rp.ModifyResponse = func(res *http.Response) error {
		if res.StatusCode != http.StatusSwitchingProtocols {
			s.frees, s.streams = x.releases(res), isStream(res)
			s.location = redirectLocation(x.r, res)
			res.Body = &passingResponse{ReadCloser: res.Body, simulation: s, status: problem.EffectiveStatus(res.StatusCode, res.Header)}
		}
		return nil
	}
	rp.ErrorHandler = func(_ http.ResponseWriter, r *http.Request, err error) {
		rejection := s.proxy.unguardedFailure(r, err)
		o.reason = rejection.Reason
		s.end(observedEnd{reason: rejection.Reason, unknown: unknownCause(rejection)})
		x.route.problems.Write(x.w, x.r, rejection)
	}
	enableFullDuplex(x.w, x.r)
	if o.aborted = serveReverseProxy(rp, x.w, x.r); o.aborted && x.r.Context().Err() != nil {
		// Enforce would let the request run to its end. 499 is what others log for it.
		s.end(observedEnd{status: cmp.Or(x.w.status, 499)})
	}
	return o
}

// end says how the request ended. Only the first call counts.
func (s *simulation) end(e observedEnd) {
	select {
	case s.ends <- e:
	default:
	}
}

// A passingBody is the body of a request on its way to the upstream. It keeps a copy for as long
// as enforce would have received it.
type passingBody struct {
	io.ReadCloser
	observedBody
	simulation *simulation
	renewed    time.Time  // when body_timeout began anew
	came       int        // bytes since then
	mu         sync.Mutex // the transport may still read when the request has ended
	ended      bool
}

// Read implements io.Reader.
func (b *passingBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		return n, err
	}
	size, timeout := len(b.bytes)+n, b.simulation.proxy.options.Server.BodyTimeout
	late := time.Since(b.renewed) > timeout
	if b.came += n; b.came >= listener.MinProgress(timeout) {
		b.came, b.renewed = 0, time.Now()
	}
	switch more := size - cap(b.bytes); {
	case size > int(b.simulation.route.rule.MaxRequestBody):
		b.end(observedBody{reason: policy.ReasonRequestTooLarge})
	case late:
		b.end(observedBody{reason: policy.ReasonRequestTimeout})
	case more > 0 && !b.memory.Grow(int64(max(more, cap(b.bytes)))):
		b.end(observedBody{reason: policy.ReasonOverloaded})
	case more > 0:
		b.bytes = append(make([]byte, 0, cap(b.bytes)+max(more, cap(b.bytes))), b.bytes...)
		fallthrough
	default:
		b.bytes = append(b.bytes, p[:n]...)
		switch {
		case errors.Is(err, io.EOF):
			b.end(observedBody{bytes: b.bytes, trailer: b.simulation.r.Trailer.Clone()})
		case int64(size) == b.simulation.r.ContentLength: // the transport may not read on to EOF
			b.end(observedBody{bytes: b.bytes})
		case err != nil:
			b.end(observedBody{reason: policy.ReasonBadRequest})
		}
	}
	return n, err
}

// end says what the body was. Only the first call counts. It needs mu.
func (b *passingBody) end(body observedBody) {
	if !b.ended {
		b.ended = true
		body.memory = b.memory
		b.simulation.bodies <- body
	}
}

// recordGrace is how long the last byte of a response waits until the store knows of it, so that
// a retry right behind it is taken for one.
const recordGrace = 100 * time.Millisecond

// A passingResponse is the body of a response on its way to the client.
type passingResponse struct {
	io.ReadCloser
	simulation *simulation
	status     int
	size       int64
	notStored  bool
}

// Read implements io.Reader.
func (b *passingResponse) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.size += int64(n)
	b.notStored = b.notStored || b.size > int64(b.simulation.route.rule.MaxResponseBody)
	if b.notStored || errors.Is(err, io.EOF) {
		b.simulation.end(observedEnd{status: b.status, notStored: b.notStored})
	}
	if errors.Is(err, io.EOF) {
		select {
		case <-b.simulation.known:
		case <-time.After(recordGrace):
		}
	}
	return n, err
}
