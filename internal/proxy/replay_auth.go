package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/router"
	"idemproxy/internal/proxy/upstream"
)

// maxRefusal bounds the response by which replay_auth refuses, which is held in memory.
const maxRefusal = 1 << 20

// newAuthClient is for all services of replay_auth. What it asks changes nothing, so that it may
// be repeated on another connection.
func newAuthClient() *http.Client {
	return &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }, // to a login: for the client
		Transport: &http.Transport{
			DialContext:            (&net.Dialer{Timeout: 5 * time.Second}).DialContext,
			TLSHandshakeTimeout:    5 * time.Second,
			ForceAttemptHTTP2:      true,
			DisableCompression:     true,
			MaxIdleConnsPerHost:    64,
			IdleConnTimeout:        90 * time.Second,
			MaxResponseHeaderBytes: 1 << 20,
		},
	}
}

// authorizeReplay asks the rule's replay_auth whether the client may have a recorded response. If
// it may not, the response of replay_auth was passed on. Nothing is claimed while it asks, and a
// client that leaves ends the question.
func (p *Proxy) authorizeReplay(x exchange, o outcome, memory *limits.Reservation) (outcome, bool) {
	ctx, cancel := context.WithTimeout(x.r.Context(), x.route.rule.ReplayAuth.Timeout)
	defer cancel()
	res, body, err := p.askReplayAuth(ctx, x, memory) //nolint:bodyclose // it has closed it
	switch {
	case x.r.Context().Err() != nil:
		o.result = abandoned
		return o, false
	case err != nil:
		o = x.refuse(o, &policy.Rejection{
			Reason: policy.ReasonReplayAuth, Err: fmt.Errorf("ask replay_auth: %w", upstream.RedactError(err)), RetryAfter: time.Second,
			Detail: "There is a response for this idempotency key, and it can't be checked now whether you may have it; nothing was sent on. Retry with the same key.",
		})
		o.replayAuth = metrics.ReplayUnavailable
		return o, false
	case res.StatusCode < 300:
		o.replayAuth = metrics.ReplayAllowed
		return o, true
	}
	removeHopByHop(res.Header)
	removeOurHeaders(x.route.rule, res)
	setLength(res, len(body))
	maps.Copy(x.w.Header(), res.Header)
	x.proveNotForwarded()
	x.w.WriteHeader(res.StatusCode)
	_, _ = x.w.Write(body) // a client that is gone can ask again
	o.result, o.reason, o.replayAuth = rejected, metrics.ReasonReplayDenied, metrics.ReplayDenied
	return o, false
}

// askReplayAuth sends a GET with the client's header, which names the request as Traefik's and
// nginx's forward authentication do. It returns a response with a status of 200 or more, and its
// body unless that means yes.
func (p *Proxy) askReplayAuth(ctx context.Context, x exchange, memory *limits.Reservation) (*http.Response, []byte, error) {
	ask, err := http.NewRequestWithContext(ctx, http.MethodGet, string(x.route.rule.ReplayAuth.URL), nil)
	if err != nil {
		return nil, nil, err
	}
	ask.Header = x.r.Header.Clone()
	ask.Close = upstream.IsConnectionAuth(ask.Header["Authorization"]) // the next client must not be taken for this one
	removeHopByHop(ask.Header)
	pr := &httputil.ProxyRequest{In: x.r, Out: ask}
	x.route.rewriteHeader(pr)
	for name := range ask.Header {
		// Some services take X_Forwarded_Uri for the name with hyphens.
		if plain := fold(name); strings.Contains(name, "_") && (strings.HasPrefix(plain, "x-forwarded-") || strings.HasPrefix(plain, "x-original-")) {
			delete(ask.Header, name)
		}
	}
	for _, name := range [...]string{"Expect", "Content-Length", "Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		ask.Header.Del(name)
	}
	p.forwarder.trusted.setForwarded(pr)
	uri := router.Target(x.r)
	for name, value := range map[string]string{
		"X-Forwarded-Method": x.r.Method, "X-Original-Method": x.r.Method, "X-Forwarded-Uri": uri, "X-Original-Uri": uri,
		"X-Original-Url": ask.Header.Get("X-Forwarded-Proto") + "://" + ask.Header.Get("X-Forwarded-Host") + uri,
	} {
		ask.Header.Set(name, value)
	}
	res, err := p.authClient.Do(ask)
	if err != nil {
		return nil, nil, err
	}
	defer res.Body.Close()
	if res.StatusCode < 200 {
		return nil, nil, errors.New("it switched protocols unasked")
	}
	if res.StatusCode < 300 {
		_, _ = io.CopyN(io.Discard, res.Body, 4<<10) // so that the connection can be used again
		return res, nil, nil
	}
	body, err := memory.Read(io.LimitReader(res.Body, maxRefusal+1), res.ContentLength)
	if err == nil && len(body) > maxRefusal {
		err = fmt.Errorf("it refused with more than %d bytes", maxRefusal)
	}
	return res, body, err
}

// removeHopByHop removes what is about a connection (RFC 9110, 7.6.1), as ReverseProxy does.
func removeHopByHop(h http.Header) {
	for _, value := range h["Connection"] {
		for name := range strings.SplitSeq(value, ",") {
			h.Del(strings.TrimSpace(name))
		}
	}
	maps.DeleteFunc(h, func(name string, _ []string) bool { return policy.HopByHop(name) })
}
