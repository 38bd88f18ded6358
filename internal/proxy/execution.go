package proxy

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httputil"
	"strconv"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/problem"
	"idemproxy/internal/proxy/recorder"
	"idemproxy/internal/proxy/sse"
	"idemproxy/internal/proxy/tracing"
	"idemproxy/internal/proxy/upstream"
)

// errResponseTimeout ends a guarded request whose response is not complete in time.
var errResponseTimeout = errors.New("no complete response within response_timeout")

// errStopped ends a guarded request that the proxy can't wait for any longer.
var errStopped = errors.New("the proxy stopped before the response was complete: server.shutdown_grace is too short for it")

// An execution is a claimed request on its way to the upstream and back. Its claim is ended once:
// see end.
type execution struct {
	exchange
	proxy   *Proxy
	claim   *dedup.Claim
	body    []byte // of the request; nil once the response has begun
	memory  *limits.Reservation
	ctx     context.Context // of the request to the upstream
	cancel  context.CancelCauseFunc
	timeout *time.Timer
	sent    time.Time
	span    *tracing.Span // of the upstream's part
	ended   bool
	outcome outcome

	recorded *recorder.Body // nil unless the response is recorded during delivery
}

// execute sends a claimed request to the upstream, on its own deadline and whatever becomes of the
// client, records the response, and only then delivers it.
func (p *Proxy) execute(x exchange, o outcome, claim *dedup.Claim, body []byte, memory *limits.Reservation) (ended outcome) {
	// A context without Done would make ReverseProxy watch the client by itself.
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(x.r.Context()))
	o.result = failed
	e := &execution{exchange: x, proxy: p, claim: claim, body: body, memory: memory, ctx: ctx, cancel: cancel, sent: time.Now(), span: x.span.Upstream(), outcome: o}
	e.timeout = time.AfterFunc(e.responseTimeout(), func() { cancel(errResponseTimeout) })
	p.active.add(e)
	e.outcome.forwarded = e.sent
	defer func() {
		value := recover()
		p.active.remove(e)
		e.close()
		if ended = e.outcome; value != nil {
			ended = p.panicked(x, ended, value)
		}
	}()
	rp := p.forwarder.reverseProxy(p.forwarder.upstream.Guarded)
	rp.Rewrite, rp.ModifyResponse, rp.ErrorHandler = e.rewrite, e.modifyResponse, e.handleError
	e.outcome.aborted = serveReverseProxy(rp, x.w, withBody(upstream.WithWaiter(ctx, memory), x.r, body))
	e.closeRecording()
	if e.outcome.aborted || e.outcome.clientGone || x.w.gone {
		e.undelivered()
	} else {
		e.outcome.err = errors.Join(e.outcome.err, claim.Delivered(context.Background()))
	}
	return e.outcome
}

// undelivered tells the claim that its client may not get the whole response.
func (e *execution) undelivered() {
	e.outcome.err = errors.Join(e.outcome.err, e.claim.Undelivered(context.Background()))
}

func (e *execution) responseTimeout() time.Duration { return e.proxy.responseTimeout(e.route.rule) }

// responseTimeout returns the response timeout that applies to a rule.
func (p *Proxy) responseTimeout(rule *policy.Rule) time.Duration {
	return cmp.Or(rule.ResponseTimeout, p.options.Upstream.ResponseTimeout)
}

// rewrite makes the request that the upstream sees.
func (e *execution) rewrite(pr *httputil.ProxyRequest) {
	e.proxy.forwarder.rewrite(pr)
	e.route.rewriteHeader(pr)
	pr.Out.Header.Del("Expect") // the whole body is here already
	if e.route.rule.EventIDs {
		pr.Out.Header.Set("Accept-Encoding", "identity") // compressed events can't be read
	}
	pr.Out.Header.Set(claimHeader, string(e.claim.Token()))
	e.span.Inject(pr.Out.Header)
}

// modifyResponse takes the response before the client sees anything of it. It records the response,
// or what is known of it, and leaves a body to deliver.
func (e *execution) modifyResponse(res *http.Response) error {
	if res.StatusCode == http.StatusSwitchingProtocols {
		return errors.New("the upstream switched protocols unasked")
	}
	rule := e.route.rule
	release := e.releaseFor(res)
	removeOurHeaders(rule, res)
	if len(res.Header["Date"]) == 0 { // a replay has the same one (RFC 9110, 6.6.1)
		res.Header.Set("Date", httpDate(time.Now()))
	}
	if rule.EventIDs {
		sse.AddIDs(res)
	}
	e.body = nil
	e.memory.Release() // the request's body is the upstream's now
	if release != nil {
		e.timeout.Stop()
		e.outcome.result = released
		e.end(tracing.SpanRelease, res.StatusCode, release)
		if !isTrailersOnly(res) {
			e.deliver(res, nil)
		}
		return nil
	}
	if location := redirectLocation(e.r, res); location != nil {
		e.claim.RedirectsTo(location.RequestURI())
	}
	return e.receive(res)
}

// releaseFor returns the function that releases the claim if res shows that the
// request was not processed, and nil otherwise.
func (e *execution) releaseFor(res *http.Response) func(context.Context) error {
	if provesNotForwarded(res, e.claim.Token(), e.r, e.body) {
		e.proveNotForwarded() // this proxy may have an outer one too
	} else if !e.releases(res) {
		return nil
	}
	if problem.EffectiveStatus(res.StatusCode, res.Header) == http.StatusUnauthorized {
		return e.claim.ReleaseUnauthenticated
	}
	return e.claim.Release
}

// maxMemoryWait limits how long a response waits for buffer memory. After that it is
// delivered without being stored.
const maxMemoryWait = 30 * time.Second

// receive records a response, either buffered or while it is being delivered.
func (e *execution) receive(res *http.Response) error {
	limit := int64(e.route.rule.MaxResponseBody)
	whole := min(limit, recorder.MaxInlineBody)
	switch {
	case res.ContentLength > limit:
		e.deliverUnstored(res, nil, recorder.CauseTooLarge)
		return nil
	case isStream(res), res.ContentLength > whole:
		e.recordStream(res, nil)
		return nil
	}
	// Leave at least half of the remaining time for reading the response.
	deadline := time.Now().Add(min(maxMemoryWait, (e.responseTimeout()-time.Since(e.sent))/2))
	body, err := e.memory.ReadResponse(e.ctx, deadline, res.Body, res.ContentLength, whole+1)
	switch {
	case err != nil && !errors.Is(err, limits.ErrFull):
		e.outcome.unknown = metrics.CauseBody
		return fmt.Errorf("read response: %w", err)
	case err != nil:
		e.deliverUnstored(res, body, recorder.CauseNoMemory)
	case int64(len(body)) > whole:
		e.recordStream(res, body)
	default:
		e.record(res, body)
	}
	return nil
}

// releases reports whether a response means that the request was not processed.
func (x exchange) releases(res *http.Response) bool {
	return x.route.rule.Releases(problem.EffectiveStatus(res.StatusCode, res.Header)) || changesOnlyOrigin(x.r, res) ||
		x.route.rule.ReleasesRedirect(x.r.URL, res.StatusCode, res.Header.Get("Location"))
}

// record records a whole response, and then lets it be delivered.
func (e *execution) record(res *http.Response, body []byte) {
	res.Body.Close()
	res.Body = io.NopCloser(bytes.NewReader(body))
	setLength(res, len(body))
	record := e.newRecord(res, body)
	if e.complete(record) && !record.NotStored && e.route.rule.ExposeExpiry {
		res.Header.Set(expiresHeader, httpDate(record.Time.Add(e.claim.TTL())))
	}
	maps.Copy(e.w.Header(), res.Header) // ReverseProxy would copy each value
	res.Header = nil
}

// newRecord returns the record of a response. It has no body if that is in parts.
func (e *execution) newRecord(res *http.Response, body []byte) *dedup.Record {
	header := res.Header
	if dropped := e.route.rule.DropResponseHeaders; len(dropped) > 0 {
		header = header.Clone()
		for _, name := range dropped {
			header.Del(name)
		}
	}
	return &dedup.Record{
		Time: time.Now(), Status: res.StatusCode, Trace: e.span.ID(),
		Header: dedup.Fields(header), Trailer: dedup.Fields(res.Trailer), Body: body,
	}
}

// complete records the response, after the steps before that, and reports whether the store took the record.
// A response that leaves the outcome unknown is not recorded.
func (e *execution) complete(record *dedup.Record, before ...func(context.Context) error) bool {
	if e.route.rule.Unknown(problem.EffectiveStatus(record.Status, http.Header(record.Header))) {
		e.endUnknown(metrics.CauseGateway, record.Status)
		return false
	}
	e.outcome.result = executed
	if e.r.Context().Err() != nil || record.NotStored || len(record.Body) > largeBody { // a large delivery can stall
		e.undelivered()
	}
	claim := e.claim // the end may be kept for long, and must not keep the request
	return e.end(tracing.SpanComplete, record.Status, func(ctx context.Context) error { return claim.Complete(ctx, record, before...) })
}

// setLength gives a whole response its length. HTTP/1.1 sends trailers only with a chunked body,
// so that a response with trailers has none.
func setLength(res *http.Response, length int) {
	switch {
	case len(res.Trailer) > 0:
		res.ContentLength = -1
		res.Header.Del("Content-Length")
	case res.StatusCode != http.StatusNoContent && res.StatusCode != http.StatusNotModified:
		res.ContentLength = int64(length)
		res.Header.Set("Content-Length", strconv.Itoa(length))
	}
}

// handleError refuses a request that got no complete response of the upstream. It ends the claim by
// what is known: the request was provably not sent, or nobody knows.
func (e *execution) handleError(_ http.ResponseWriter, _ *http.Request, err error) {
	rejection := e.proxy.upstreamFailure(e.ctx, err)
	e.outcome.reason, e.outcome.err = rejection.Reason, rejection.Err
	if rejection.Reason == policy.ReasonUpstreamUnreachable {
		e.end(tracing.SpanRelease, 0, e.claim.Release)
		e.proveNotForwarded()
	} else {
		e.endUnknown(unknownCause(rejection), 0)
	}
	e.route.problems.Write(e.w, e.r, rejection)
}

// endUnknown ends the claim of a request that may have been executed. The status is that of its
// response, if there was one. A cause that was noted already is the better one.
func (e *execution) endUnknown(cause string, status int) {
	if e.outcome.unknown != "" {
		cause = e.outcome.unknown
	}
	e.outcome.result, e.outcome.unknown = failed, cause
	claim := e.claim
	e.end(tracing.SpanUnknown, status, func(ctx context.Context) error { return claim.Unknown(ctx, cause) })
}

// close ends the execution, and the claim if nothing else has, as when a panic passes by.
func (e *execution) close() {
	e.timeout.Stop()
	e.cancel(nil)
	e.closeRecording()
	if !e.ended {
		e.endUnknown(metrics.CauseConnection, 0)
	}
	if e.outcome.notKept != "" { // its claim ended before the rest came
		e.outcome.upstream = time.Since(e.sent)
	}
}

// end tells the store how the claim ended, and reports whether the store took it. If not, the
// client doesn't wait for it: see persist.
func (e *execution) end(what string, status int, end func(context.Context) error) bool {
	e.outcome.upstream = time.Since(e.sent)
	e.span.EndUpstream(status, e.outcome.result == failed)
	span := e.exchange.span.Child(what)
	err := end(context.Background())
	e.ended = true
	span.End(err)
	e.outcome.leaseLost = e.claim.Lost()
	if err == nil {
		return true
	}
	e.outcome.err = errors.Join(e.outcome.err, err)
	if !errors.Is(err, dedup.ErrFenced) {
		e.persist(end)
	}
	return false
}

// keptBesideBody is about what a response takes in memory besides its body, in bytes.
const keptBesideBody = 16 << 10

// persist goes on telling the store how the claim ended, in the background. The memory of the
// response stays reserved for it. What the outcome says already is not counted again.
func (e *execution) persist(end func(context.Context) error) {
	p, claim, rt, o := e.proxy, e.claim, e.route, e.outcome
	memory := *e.memory
	*e.memory = p.limits.Reserve()
	memory.Grow(keptBesideBody) // if there is room; else new requests are refused already
	log := p.options.Log.With(zap.String("route", rt.rule.Name), zap.String("key_hash", string(o.id)))
	rt.metrics.Unrecorded(1)
	if p.active.unrecorded.Add(1) == 1 {
		p.options.Log.Warn("the store confirms no responses: they are kept in memory until it does. Don't stop this replica while idemproxy_unrecorded is above 0, or their retries may get outcome_unknown")
	}
	p.active.background.Go(func(ctx context.Context) {
		defer memory.Release()
		defer rt.metrics.Unrecorded(-1)
		defer p.active.unrecorded.Add(-1)
		err := claim.Persist(ctx, end)
		switch {
		case err == nil:
		case errors.Is(err, dedup.ErrFenced):
			if !o.leaseLost {
				rt.metrics.LostLease()
			}
			log.Warn("a claim was another's before the store took its end", zap.Error(err))
		default:
			if o.unknown == "" {
				rt.metrics.UnknownOutcome(metrics.CauseStore)
			}
			log.Error("the store never confirmed the end of this request: its retries may get outcome_unknown. Ask the service whether it was executed", zap.Error(err))
		}
	})
}
