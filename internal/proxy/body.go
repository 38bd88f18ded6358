package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/listener"
)

// A steadyReader reads the body of a request. The client has the timeout anew for each step of it.
type steadyReader struct {
	io.Reader
	client  http.ResponseWriter
	timeout time.Duration
	came    int // bytes in this step
}

func (r *steadyReader) renew() { setReadDeadline(r.client, time.Now().Add(r.timeout)) }

func setReadDeadline(client http.ResponseWriter, t time.Time) {
	_ = http.NewResponseController(client).SetReadDeadline(t) // fails only for a ResponseWriter that is not net/http's
}

// Read implements io.Reader.
func (r *steadyReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if r.came += n; r.came >= listener.MinProgress(r.timeout) {
		r.came = 0
		r.renew()
	}
	return n, err
}

// readBody reads the whole request body, enforcing the rule's size limit and the minimum upload rate.
func (p *Proxy) readBody(x exchange, memory *limits.Reservation) ([]byte, *policy.Rejection) {
	limit := x.route.rule.MaxRequestBody
	if x.r.ContentLength == 0 {
		return nil, nil
	}
	if x.form != nil {
		x.form.release() // its bytes move to memory, and must not count twice
	}
	// MaxBytesReader needs the server's own ResponseWriter: only then does it close the
	// connection instead of reading what a client has too much.
	source := &steadyReader{
		Reader: http.MaxBytesReader(x.w.ResponseWriter, x.r.Body, int64(limit)),
		client: x.w.ResponseWriter, timeout: p.options.Server.BodyTimeout,
	}
	source.renew()
	began := time.Now()
	body, err := memory.Read(source, x.r.ContentLength)
	x.w.upload = time.Since(began)
	if err == nil {
		setReadDeadline(source.client, time.Time{})
		return body, nil
	}
	// The deadline stays, or net/http would wait for the rest of the body before it responds.
	return nil, bodyRejection(err)
}

// bodyRejection returns the rejection for an error in reading a request body.
func bodyRejection(err error) *policy.Rejection {
	switch exceeded, large := errors.AsType[*http.MaxBytesError](err); {
	case large:
		return tooLarge(setting.Size(exceeded.Limit))
	case errors.Is(err, limits.ErrFull):
		return overloaded()
	case errors.Is(err, os.ErrDeadlineExceeded):
		return &policy.Rejection{Reason: policy.ReasonRequestTimeout, Err: err, Detail: "The body of the request came too slowly, or stopped; nothing was sent on."}
	default: // the error may repeat what the client sent
		return badRequest("The body of the request ended early or is malformed; nothing was sent on.")
	}
}

// overloaded refuses a request that the limits have no room for.
func overloaded() *policy.Rejection {
	return &policy.Rejection{Reason: policy.ReasonOverloaded, RetryAfter: time.Second, Detail: "The proxy has too many requests at the moment; nothing was sent on. Retry with the same key."}
}

func badRequest(detail string) *policy.Rejection {
	return &policy.Rejection{Reason: policy.ReasonBadRequest, Detail: detail}
}

func tooLarge(limit setting.Size) *policy.Rejection {
	return &policy.Rejection{Reason: policy.ReasonRequestTooLarge, Detail: fmt.Sprintf("The body of the request is larger than %v bytes; nothing was sent on.", int64(limit))}
}

// withBody returns the request with another context and its body in memory, and with nothing of the way
// in which that was sent.
func withBody(ctx context.Context, r *http.Request, body []byte) *http.Request {
	r = r.WithContext(ctx)
	r.TransferEncoding, r.ContentLength = nil, int64(len(body))
	r.Body, r.GetBody = http.NoBody, nil
	if len(body) > 0 {
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
		r.Body, _ = r.GetBody()
	}
	return r
}

// unreadGrace is how long a refusal waits for the rest of a body.
const unreadGrace = 100 * time.Millisecond

// boundUnread bounds how long net/http reads the rest of a body, to keep the connection: it does so
// before it responds.
func boundUnread(w http.ResponseWriter, r *http.Request) {
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(unreadGrace))
	}
}

// readRest returns what reads the rest of a body after the response, if the client wants its connection
// closed, as nginx does by default: net/http would close it at once, and a response that is on its way is
// lost when there are unread bytes.
func readRest(w *responseWriter, r *http.Request) func() {
	if !r.Close || r.ContentLength == 0 || r.ProtoMajor != 1 {
		return func() {}
	}
	body := r.Body
	r.Body = io.NopCloser(body)
	return func() {
		if w.status < 200 {
			return
		}
		control := http.NewResponseController(w)
		_ = control.Flush()
		_ = control.SetReadDeadline(time.Now().Add(unreadGrace))
		_, _ = io.Copy(io.Discard, body)
	}
}

// readAhead reads a small body: before its end net/http doesn't notice that a client leaves, and who
// sends a form again and again in a pause means it once.
func readAhead(r *http.Request) {
	if 0 < r.ContentLength && r.ContentLength <= smallForm {
		ahead := bufio.NewReaderSize(r.Body, int(r.ContentLength)+1)
		_, _ = ahead.Peek(int(r.ContentLength) + 1) // whoever reads the body gets the error
		r.Body = replacedBody{ahead, r.Body}
	}
}
