package proxy

import (
	"context"
	"io"
	"maps"
	"net/http"
	"slices"
	"time"

	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/proxy/limits"
	"idemproxy/internal/proxy/sse"
)

// replay responds with a record: the same status, header, body and trailers, and the rule's
// replay header.
func (p *Proxy) replay(x exchange, o outcome, d dedup.Decision, memory *limits.Reservation) outcome {
	record, rule, h := d.Replay, x.route.rule, x.w.Header()
	span := x.span.Replay(record.Trace)
	defer span.End(nil)
	maps.Copy(h, record.Header)
	removeOthersCORS(h, x.r)
	if rule.ReplayHeader != "" {
		h.Set(rule.ReplayHeader, "true")
	}
	follows := d.Recording != nil && d.Recording.Live
	if rule.ExposeExpiry && !follows {
		h.Set(expiresHeader, httpDate(time.Now().Add(d.TTL)))
		h.Set(originalHeader, httpDate(record.Time))
	}
	names := record.Trailer.Names()
	for _, name := range names {
		h.Add("Trailer", name)
	}
	last := x.lastEvent(h)
	if last != "" || follows { // it is shorter, or its client would see the end before that is recorded
		h.Del("Content-Length")
	}
	x.w.WriteHeader(record.Status)
	o.result = replayed
	if d.Recording != nil {
		record, o.clientGone, o.err = p.play(x, d.Recording, last, memory)
		o.aborted = o.clientGone || o.err != nil
	} else if body := sse.After(record.Body, last); len(body) > 0 { // after a 204 HTTP/2 refuses to write even nothing
		_, err := x.w.Write(body)
		o.clientGone = err != nil
	}
	setTrailers(h, record.Trailer, names)
	return o
}

// setTrailers sets the trailers after the body has been written. A follower's header is sent before the
// response ends, so it announces only the trailers that the upstream announced.
func setTrailers(h http.Header, trailer dedup.Fields, announced []string) {
	for _, name := range announced {
		h[name] = trailer[name]
	}
	for name, values := range trailer {
		if !slices.Contains(announced, name) {
			h[http.TrailerPrefix+name] = values
		}
	}
}

// holdReplay reserves the memory that a replay takes, if it is there.
func holdReplay(memory *limits.Reservation, d dedup.Decision) bool {
	memory.Release() // the request's body is not needed any more
	switch {
	case d.Recording == nil:
		return memory.GrowForReplay(int64(len(d.Replay.Body)))
	case d.Recording.Live:
		return memory.HoldForStream(d.Recording.BufferSize())
	default:
		return memory.GrowForReplay(d.Recording.BufferSize())
	}
}

// play sends a body that was recorded in parts, or still is, behind the last event that the client has
// seen. It returns the record, which may have been completed meanwhile. If the client is gone, or after an
// error, the response is not whole.
func (p *Proxy) play(x exchange, recording *dedup.Recording, last string, memory *limits.Reservation) (record *dedup.Record, gone bool, err error) {
	control, ctx := http.NewResponseController(x.w), x.r.Context()
	var part []byte
	if last != "" {
		part, recording = resume(ctx, recording, last)
	}
	for {
		_, err = x.w.Write(part) // at first it may be nothing, and only the header goes out
		if err == nil && recording.Live {
			err = control.Flush()
			memory.HoldForStream(recording.BufferSize()) // less, as soon as it waits for the service
		}
		if err != nil {
			return recording.Record, true, nil
		}
		part, err = recording.Next(ctx)
		switch {
		case err == io.EOF: //nolint:errorlint // the error of a store may wrap one
			return recording.Record, false, nil
		case ctx.Err() != nil:
			return recording.Record, true, nil
		case err != nil:
			return recording.Record, false, err
		}
	}
}

// The headers by which a client sees how long a response is kept, under expose_expiry. Both are
// HTTP dates (RFC 9110, 5.6.7), whose second is never later than the truth.
const (
	expiresHeader  = "Idempotency-Expires"
	originalHeader = "X-Idempotent-Original-Date"
)

func httpDate(t time.Time) string { return t.UTC().Format(http.TimeFormat) }

// removeOurHeaders removes from an upstream's response what only the proxy may say, and from the
// trailer when that has come.
func removeOurHeaders(rule *policy.Rule, res *http.Response) {
	removeOurs(rule, res.Header)
	removeOurs(rule, res.Trailer)
	if res.StatusCode != http.StatusSwitchingProtocols {
		res.Body = &trailedBody{res.Body, rule, res}
	}
}

func removeOurs(rule *policy.Rule, h http.Header) {
	delete(h, notForwardedHeader)
	if rule.ReplayHeader != "" {
		h.Del(rule.ReplayHeader)
	}
	if rule.ExposeExpiry {
		h.Del(expiresHeader)
		h.Del(originalHeader)
	}
}

// A trailedBody removes our headers from the trailer, which comes with its end.
type trailedBody struct {
	io.ReadCloser
	rule     *policy.Rule
	response *http.Response
}

// Read implements io.Reader.
func (b *trailedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		removeOurs(b.rule, b.response.Trailer)
	}
	return n, err
}

// resumeSearch is how long an event is looked for that a running stream may not have recorded yet.
const resumeSearch = 2 * time.Second

// lastEvent is the ID of the event that a client has seen last; empty if the response has no events.
func (x exchange) lastEvent(h http.Header) string {
	last := x.r.Header.Get("Last-Event-ID")
	if last == "" || !sse.IsEventStream(h) {
		return ""
	}
	return last
}

// resume is afterEvent for a recording. What remains begins with the bytes of rest.
func resume(ctx context.Context, recording *dedup.Recording, last string) (rest []byte, from *dedup.Recording) {
	if recording.Live {
		limited, cancel := context.WithTimeout(ctx, resumeSearch)
		defer cancel()
		ctx = limited
	}
	probe, search := recording.Clone(), sse.Search{ID: last}
	for {
		piece, err := probe.Next(ctx)
		if err != nil {
			return nil, recording
		}
		if at, found := search.End(piece); found {
			return piece[at:], probe
		}
	}
}
