package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/proxy/router"
)

// smallForm is the number of body bytes that may be read ahead without reserving memory.
const smallForm = 64 << 10

// A searchedForm is the result of reading ahead in a request body for routing.
type searchedForm struct {
	fields  router.Fields
	release func() // frees the reserved memory; idempotent and safe for concurrent use

	// The next two fields are set if reading the form failed and a form field could have selected
	// an enforcing route. Forwarding the request might bypass that route, so the request is
	// rejected instead.
	undecided *router.Route
	rejection *policy.Rejection
}

// searchForm reads ahead in r's body if the body is a form whose fields could select a route. It
// replaces r.Body so that the body can still be read from the start. For other requests, it returns
// nil. The caller must release the returned form.
func (p *Proxy) searchForm(w http.ResponseWriter, r *http.Request, routes *router.Router) *searchedForm {
	search := routes.FormSearch(r)
	if search.Limit == 0 {
		return nil
	}
	enforced := search.Strictest.Rule.Mode == policy.ModeEnforce
	form := &searchedForm{release: func() {}}
	setReadDeadline(w, time.Now().Add(p.options.Server.BodyTimeout))
	text, err := readUpTo(r.Body, "", min(search.Limit, smallForm))
	if err == nil || errors.Is(err, io.EOF) {
		setReadDeadline(w, time.Time{})
	}
	if err == nil && search.Limit > smallForm {
		if form.release, err = p.reserveForm(r.Context(), search.Limit, enforced); err == nil {
			source, stop := p.watchUpload(w, r.Body)
			text, err = readUpTo(source, text, search.Limit)
			stop()
		}
	}
	if enforced && err != nil && !errors.Is(err, io.EOF) {
		form.undecided, form.rejection = search.Strictest, bodyRejection(err)
	}
	defer p.parsers.acquire(len(text))()
	form.fields = search.Scan(text)

	body := r.Body
	rest := readerFunc(func(b []byte) (int, error) {
		form.release() // the buffered text has been consumed, so its memory can be freed
		if err != nil && !errors.Is(err, limits.ErrFull) {
			return 0, err
		}
		return body.Read(b)
	})
	r.Body = replacedBody{io.MultiReader(strings.NewReader(text), rest), body}
	return form
}

// reserveForm reserves memory for searching a form. If the wait argument is true, it waits up to
// body_timeout for memory to become available. The returned function is never nil.
func (p *Proxy) reserveForm(ctx context.Context, size int64, wait bool) (release func(), err error) {
	// Poll instead of joining the queue for memory, where a waiting form would block guarded
	// requests.
	const interval = 25 * time.Millisecond
	deadline := time.Now().Add(p.options.Server.BodyTimeout)
	for !p.limits.ReserveLookahead(size) {
		if !wait || ctx.Err() != nil || time.Now().After(deadline) {
			return func() {}, limits.ErrFull
		}
		time.Sleep(interval)
	}
	return sync.OnceFunc(func() { p.limits.ReleaseLookahead(size) }), nil
}

// watchUpload returns a reader that times out if the client falls below the minimum upload rate
// while other requests need the form's memory. If memory is not contended, the client may stall, as
// in any unguarded upload. The caller must call the stop function when it has finished reading.
func (p *Proxy) watchUpload(w http.ResponseWriter, body io.Reader) (source io.Reader, stop func()) {
	timeout, done := p.options.Server.BodyTimeout, make(chan struct{})
	var received atomic.Int64
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(timeout):
			}
			if received.Swap(0) < int64(listener.MinProgress(timeout)) && p.limits.LookaheadContended(timeout) {
				setReadDeadline(w, time.Now())
			}
		}
	})
	source = readerFunc(func(b []byte) (int, error) {
		n, err := body.Read(b)
		received.Add(int64(n))
		return n, err
	})
	return source, func() {
		close(done)
		watcher.Wait()
	}
}

// readUpTo returns prefix followed by data from source, up to a total of size bytes. It also
// returns io.EOF if source ends first.
func readUpTo(source io.Reader, prefix string, size int64) (string, error) {
	var text strings.Builder
	text.Grow(int(size))
	text.WriteString(prefix)
	_, err := io.CopyN(&text, source, size-int64(len(prefix)))
	return text.String(), err
}

type readerFunc func([]byte) (int, error)

// Read implements io.Reader.
func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
