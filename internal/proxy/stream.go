package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"sync"
	"time"

	"idemproxy/internal/dedup"
)

// Reasons why a response was not stored. They appear in records, logs and rejections.
const (
	causeTooLarge  = "too large"
	causeNoMemory  = "no memory left for it"
	causeStoreFull = "no room in the store"
	causeStoreSlow = "the store did not take it in time"
)

// isStream reports whether res is a sequence of events that must be delivered as they arrive.
// A response with a Content-Length has already been generated, so it is never a stream.
func isStream(res *http.Response) bool {
	if res.ContentLength >= 0 {
		return false
	}
	kind, _, _ := mime.ParseMediaType(res.Header.Get("Content-Type"))
	return kind == "text/event-stream" || kind == "application/x-ndjson"
}

// recordStream arranges for res to be recorded while it is delivered. The client sees the end of the body
// only after the claim has ended. prefix holds the bytes that were already read from the body.
func (e *execution) recordStream(res *http.Response, prefix []byte) {
	if e.route.rule.Unknown(res.StatusCode) {
		e.deliverUnstored(res, prefix, "")
		return
	}
	e.timeout.Stop() // the recorder enforces its own timeout
	e.undelivered()  // the recording can end long before the delivery
	client, leave := context.WithCancel(e.r.Context())
	spooled := newSpool(res.ContentLength, func(n int) ([]byte, error) {
		return e.claim.LoadPart(client, n, e.responseTimeout())
	})
	tail, tailWriter := io.Pipe()
	r := &recorder{execution: e, response: res, body: res.Body, stream: isStream(res), client: client, spool: spooled, tail: tailWriter}
	if res.ContentLength > wholeResponse {
		r.state = stateSpilling
	}
	r.accept(prefix)
	e.recorded = &recordedBody{recorder: r, upstream: res.Body, spool: spooled, tail: tail, leave: leave}
	res.Body, res.ContentLength = e.recorded, -1 // -1 makes ReverseProxy flush after each write
}

// A recordedBody is the client's side of a recording: the spool, followed by the recorder's tail.
// Only the handler's goroutine uses it. The first Read hands the execution to the recorder's goroutine,
// and Close takes it back.
type recordedBody struct {
	recorder *recorder
	upstream io.Closer
	spool    *spool
	tail     *io.PipeReader
	leave    context.CancelFunc // tells the recorder that the client is gone
	running  sync.WaitGroup
	spoolErr error // io.EOF after the whole spool has been read

	started, closed bool
}

// start runs the recorder. It can't run before ReverseProxy has announced the trailers, because reading
// the upstream's body modifies Response.Trailer.
func (b *recordedBody) start() {
	if b.started {
		return
	}
	b.started = true
	r := b.recorder
	b.running.Go(func() {
		err := errRecorderPanic
		defer func() {
			r.drain(true) // has an effect only after a panic
			r.tail.CloseWithError(err)
		}()
		defer r.recoverPanic()
		err = r.run()
	})
}

// Read implements io.Reader.
func (b *recordedBody) Read(p []byte) (n int, err error) {
	b.start()
	if b.spoolErr == nil {
		n, b.spoolErr = b.spool.Read(p)
	}
	if b.spoolErr == io.EOF { //nolint:errorlint // a store error may wrap io.EOF
		return b.tail.Read(p)
	}
	return n, b.spoolErr
}

// Close ends the delivery and waits for the recorder, which continues without the client. It is idempotent.
func (b *recordedBody) Close() error {
	if b.closed {
		return nil
	}
	b.closed = true
	b.start()
	b.leave()
	b.spool.detach()
	b.tail.Close()
	b.running.Wait()
	if b.spoolErr != nil && b.spoolErr != io.EOF { //nolint:errorlint // a store error may wrap io.EOF
		o := &b.recorder.execution.outcome
		o.err = errors.Join(o.err, fmt.Errorf("deliver response to slow client: %w", b.spoolErr))
	}
	return b.upstream.Close()
}

// deliverUnstored records that the operation was executed, then delivers res without storing it.
func (e *execution) deliverUnstored(res *http.Response, prefix []byte, cause string) {
	e.timeout.Stop() // the outcome is known, so the body may take any time
	e.completeUnstored(res, cause)
	e.deliver(res, prefix)
}

// completeUnstored is like complete, but records only the status and why the response was not stored.
func (e *execution) completeUnstored(res *http.Response, cause string, before ...func(context.Context) error) bool {
	e.outcome.notKept = cause
	go e.claim.KeepRecordAlive(e.ctx)
	return e.complete(&dedup.Record{NotStored: true, Cause: cause, Trace: e.span.id(), Time: time.Now(), Status: res.StatusCode}, before...)
}

// deliver passes prefix and the rest of res to the client after the claim has ended. Once the client is
// gone, the upstream has response_timeout to finish.
func (e *execution) deliver(res *http.Response, prefix []byte) {
	b := &unrecordedBody{
		Reader: io.MultiReader(bytes.NewReader(prefix), res.Body), upstream: res.Body,
		startTimeout: func() { e.timeout.Reset(e.responseTimeout()) },
	}
	b.unwatch = context.AfterFunc(e.r.Context(), b.startTimeout)
	res.Body, res.ContentLength = b, -1 // -1 makes ReverseProxy flush after each write
}

// An unrecordedBody is a response body that is read at the client's pace.
type unrecordedBody struct {
	io.Reader
	upstream     io.Closer
	startTimeout func()
	unwatch      func() bool // stops watching for a disconnect; false if one was already seen
}

// Close discards the rest of the body, so that a client that leaves doesn't interrupt the upstream's work.
func (b *unrecordedBody) Close() error {
	if b.unwatch() {
		b.startTimeout()
	}
	_, _ = io.Copy(io.Discard, b.Reader)
	return b.upstream.Close()
}
