package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/config/setting"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
)

// checkHeader refuses a request that hides a key under another header's name, and one that is to
// be guarded and can't be.
func (rt *route) checkHeader(r *http.Request, guarded bool) *policy.Rejection {
	detail := ""
	switch {
	case rt.headers.spoofedIn(r.Header):
		detail = "A header is there under a name with underscores that some services take for the one with hyphens; send the one with hyphens only."
	case guarded && r.Header.Get("Upgrade") != "":
		detail = "A request that is to be safe to retry can't upgrade its connection."
	case guarded && !r.ProtoAtLeast(1, 1) && r.Header.Get("Content-Length") == "":
		detail = "An HTTP/1.0 request needs a Content-Length here."
	default:
		return nil
	}
	return badRequest(detail)
}

// checkTrailer refuses a request whose trailer, which comes after its body, has what may stand in
// the header only: services may take it for that (RFC 9110, 6.5.1).
func (rt *route) checkTrailer(r *http.Request) *policy.Rejection {
	for name := range r.Trailer {
		switch plain := fold(name); {
		case rt.headers.folded[plain], plain == "host", plain == "authorization", plain == "content-length", plain == "transfer-encoding", plain == "trailer":
			return badRequest("The trailer of the request has a field that may stand in the header only; nothing was sent on.")
		}
	}
	return nil
}

// ruleHeaders are the request headers that a rule relies on.
type ruleHeaders struct {
	names         map[string]bool // in lower case
	folded        map[string]bool // the same, with hyphens for underscores
	hasUnderscore bool            // in one of the names
}

func newRuleHeaders(rule *policy.Rule) ruleHeaders {
	r := ruleHeaders{names: map[string]bool{}, folded: map[string]bool{}}
	headers := slices.Concat([]string{rule.TenantHeader}, rule.HeaderName, rule.IdentityHeaders(), policy.MethodOverrides)
	headers = slices.AppendSeq(headers, maps.Keys(rule.Headers))
	for _, source := range rule.KeyFrom {
		headers = append(headers, source.Header)
		for _, place := range source.All {
			headers = append(headers, place.Header)
		}
	}
	if rule.Identity.JWT.Claim != "" {
		headers = append(headers, "Authorization")
	}
	for _, name := range headers {
		if name != "" {
			r.names[strings.ToLower(name)] = true
			r.folded[fold(name)] = true
			r.hasUnderscore = r.hasUnderscore || strings.Contains(name, "_")
		}
	}
	return r
}

// spoofedIn reports whether a request has a header that some upstreams take for one of these: CGI
// and what grew out of it fold hyphens and underscores into one, so that Idempotency_Key would be
// a second key that nobody checked.
func (r ruleHeaders) spoofedIn(h http.Header) bool {
	for name := range h {
		if (r.hasUnderscore || strings.Contains(name, "_")) && r.folded[fold(name)] && !r.names[strings.ToLower(name)] {
			return true
		}
	}
	return false
}

func fold(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }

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
	if r.came += n; r.came >= progress(r.timeout) {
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
