package upstream

import (
	"errors"
	"net/http"
	"slices"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

// maxSmallBody is the maximum size, in bytes, of an unguarded request body that is buffered before
// being sent.
const maxSmallBody = 16 << 10

// unguarded is the transport for unguarded requests. If the upstream closes an HTTP/1.1
// keep-alive connection without responding, the transport retries a safe request once. It also
// makes httputil.ReverseProxy flush responses incrementally.
type unguarded struct{ *Upstream }

// RoundTrip implements http.RoundTripper.
func (u unguarded) RoundTrip(req *http.Request) (*http.Response, error) {
	if u.usesHTTP2(req) {
		res, err := u.unguardedHTTP2.RoundTrip(req)
		if err == nil && res.ContentLength > 0 {
			res.ContentLength = -1 // makes ReverseProxy flush after every write
		}
		return res, err
	}

	res, err := u.http1.RoundTrip(req)
	if errors.Is(err, errIdleClosed) && repeatable(req) {
		if retry := rewind(req); retry != nil {
			res, err = u.http1.RoundTrip(retry)
		}
	}
	if err != nil {
		return nil, err
	}

	b, ok := res.Body.(*body)
	if !ok {
		return res, nil
	}
	if b.conn.writing != nil || res.ContentLength > int64(b.conn.reader.Buffered()) {
		// makes ReverseProxy flush after every write, even while the upload continues
		res.ContentLength = -1
	}
	return res, nil
}

// PrefersBufferedBody reports whether the caller should read the body of req into memory and set
// GetBody before it uses u.Unguarded. Buffering keeps a slow client from tying up the upstream and
// allows a retry on a second connection if nothing was written to the first.
func (u *Upstream) PrefersBufferedBody(req *http.Request) bool {
	plainHTTP1 := !u.h2c && u.tls == nil
	small := 0 < req.ContentLength && req.ContentLength <= maxSmallBody
	if !plainHTTP1 || !small {
		return false
	}
	return req.Header.Get("Expect") == "" && len(req.Trailer) == 0
}

// repeatable reports whether req has a safe method (RFC 9110, section 9.2.1), no method override,
// and no idempotency key.
func repeatable(req *http.Request) bool {
	for _, name := range slices.Concat(selector.MethodOverrides, []string{"Idempotency-Key", "X-Idempotency-Key"}) {
		if len(req.Header[name]) > 0 {
			return false
		}
	}
	return policy.IsSafeMethod(req.Method)
}

func noBody(req *http.Request) bool { return req.Body == nil || req.Body == http.NoBody }
