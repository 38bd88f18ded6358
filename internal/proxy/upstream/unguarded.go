package upstream

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"slices"

	"idemproxy/internal/dedup/policy"
)

// readFirst is the largest body, in bytes, of an unguarded request that is read before it is sent.
const readFirst = 16 << 10

// unguardedHTTP1 repeats a request once if that is harmless, and has each part of a response delivered as
// it comes.
type unguardedHTTP1 struct{ *http1 }

// RoundTrip implements http.RoundTripper.
func (u unguardedHTTP1) RoundTrip(req *http.Request) (*http.Response, error) {
	req, err := withSmallBody(req)
	if err != nil {
		return nil, err
	}
	res, err := u.http1.RoundTrip(req)
	if errors.Is(err, errSilent) && repeatable(req) {
		if again := rewind(req); again != nil {
			res, err = u.http1.RoundTrip(again)
		}
	}
	if err != nil {
		return nil, err
	}
	if b, ok := res.Body.(*body); ok && (b.conn.writing != nil || res.ContentLength > int64(b.conn.reader.Buffered())) {
		res.ContentLength = -1 // ReverseProxy then delivers each part as it comes, and doesn't wait for an upload's end
	}
	return res, nil
}

// unguardedHTTP2 has each part of a response delivered as it comes, too.
type unguardedHTTP2 struct{ *http2 }

// RoundTrip implements http.RoundTripper.
func (u unguardedHTTP2) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := u.http2.RoundTrip(req)
	if err == nil && res.ContentLength > 0 {
		res.ContentLength = -1 // see above
	}
	return res, err
}

// withSmallBody reads a small body, so that a slow client doesn't keep the upstream waiting, and the
// request can go out on a second connection if nothing went out on the first.
func withSmallBody(req *http.Request) (*http.Request, error) {
	if noBody(req) || req.GetBody != nil || req.ContentLength <= 0 || req.ContentLength > readFirst || req.Header.Get("Expect") != "" || len(req.Trailer) > 0 {
		return req, nil
	}
	defer closeBody(req)
	body := make([]byte, req.ContentLength)
	if _, err := io.ReadFull(req.Body, body); err != nil {
		return nil, notSent(err)
	}
	small := *req
	small.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	small.Body, _ = small.GetBody()
	return &small, nil
}

// repeatable reports whether a request asks for nothing to be done.
func repeatable(req *http.Request) bool {
	for _, name := range slices.Concat(policy.MethodOverrides, []string{"Idempotency-Key", "X-Idempotency-Key"}) {
		if len(req.Header[name]) > 0 {
			return false
		}
	}
	return safe(req.Method)
}

func safe(method string) bool {
	switch method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return false
}

func noBody(req *http.Request) bool { return req.Body == nil || req.Body == http.NoBody }
