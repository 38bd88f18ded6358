package proxy

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/proxy/health"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/proxy/pause"
	"idemproxy/internal/proxy/problem"
)

// A responseWriter knows what was sent to a client.
type responseWriter struct {
	http.ResponseWriter
	client  context.Context // ends when the client is gone
	interim bool            // the client knows 1xx responses, which HTTP/1.0 has not
	health  *health.Monitor
	ticket  pause.Ticket

	replaceCORS func() // nil: the service's headers pass

	subscribes bool // the client asks again when an event stream ends
	// The response may begin before the request's body is sent.
	fullDuplex bool
	status     int  // 0 before the response begins; 1xx is no part of it
	gone       bool // the client left before the response began

	upload    time.Duration // spent receiving the request body
	responded time.Time     // when status was set

	// Over HTTP/2 each response waits for its client by itself; 0 over HTTP/1, where the connection does.
	sendTimeout time.Duration
	taken       int // bytes of the body
}

func (p *Proxy) newResponseWriter(rw http.ResponseWriter, r *http.Request) *responseWriter {
	w := &responseWriter{ResponseWriter: rw, client: r.Context(), interim: r.ProtoAtLeast(1, 1), subscribes: r.Method == http.MethodGet, health: p.health, ticket: p.gate.Ticket()}
	if r.ProtoMajor == 2 {
		w.sendTimeout = p.options.Server.SendTimeout
	}
	return w
}

// WriteHeader implements http.ResponseWriter. It adds what must stand in every response, and in
// no 1xx before it: ReverseProxy clears all headers after a 1xx.
func (w *responseWriter) WriteHeader(status int) {
	if status < 200 {
		if !w.interim {
			return
		}
		removeHopByHop(w.Header()) // HTTP/2 clients take it for an error
		// This has net/http copy the header. Else it may still read it for an HTTP/2 client that is gone,
		// while ReverseProxy clears it, which may end the process.
		w.Header()["Content-Length"] = nil
	} else {
		w.status, w.gone = problem.EffectiveStatus(status, w.Header()), w.client.Err() != nil
		w.responded = time.Now()
		if _, ok := w.Header()["Content-Type"]; !ok {
			w.disableContentSniffing()
		}
		if w.health.Draining() {
			w.closeConnection()
		}
		if w.replaceCORS != nil {
			w.replaceCORS()
		}
		if w.subscribes && strings.HasPrefix(w.Header().Get("Content-Type"), "text/event-stream") {
			w.ticket.Leave()
		}
	}
	w.ResponseWriter.WriteHeader(status)
	if w.fullDuplex && w.Header().Get("Content-Length") == "0" {
		_ = http.NewResponseController(w.ResponseWriter).Flush() // ReverseProxy waits for the rest of an upload first
	}
}

// disableContentSniffing keeps net/http from inventing a Content-Type.
func (w *responseWriter) disableContentSniffing() { w.Header()["Content-Type"] = nil }

// closeConnection tells the client to leave its connection, since the proxy is about to end: the
// next request might meet its end. Over HTTP/2 net/http makes it a GOAWAY.
func (w *responseWriter) closeConnection() { w.Header().Set("Connection", "close") }

// Write implements http.ResponseWriter.
func (w *responseWriter) Write(b []byte) (int, error) {
	if w.status == 0 {
		w.WriteHeader(http.StatusOK)
	}
	if w.sendTimeout == 0 {
		return w.ResponseWriter.Write(b)
	}
	defer w.endWait()
	written := 0
	for part := range slices.Chunk(b, listener.MinProgress(w.sendTimeout)) {
		w.beginWait()
		n, err := w.ResponseWriter.Write(part)
		written += n
		w.taken += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// FlushError is for http.ResponseController.
func (w *responseWriter) FlushError() error {
	w.beginWait()
	defer w.endWait()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// beginWait bounds the time in which the client must take what is written next. It has a second more
// for each 16 KiB that it took before: Envoy and browsers take megabytes at once, and then pause.
func (w *responseWriter) beginWait() {
	w.setWriteDeadline(time.Now().Add(w.sendTimeout + time.Duration(w.taken/(16<<10))*time.Second))
}

// endWait is called when nothing waits for the client: the upstream may take its time.
func (w *responseWriter) endWait() { w.setWriteDeadline(time.Time{}) }

func (w *responseWriter) setWriteDeadline(t time.Time) {
	if w.sendTimeout > 0 {
		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(t) // fails only for a ResponseWriter that is not net/http's
	}
}

// Hijack implements http.Hijacker, which ReverseProxy needs to switch protocols.
func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.status = http.StatusSwitchingProtocols
	w.ticket.Leave()
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

// Unwrap is for http.ResponseController.
func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
