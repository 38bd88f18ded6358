// Package sse parses Server-Sent Events (WHATWG HTML, section 9.2) as far as needed to resume a stream from
// a Last-Event-ID. Lines end with CR, LF or CRLF, and an empty line ends an event.
package sse

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"mime"
	"net/http"
)

// After is the part of an event stream behind the event that the client has seen last. If there is no
// such event, it is all.
func After(body []byte, last string) []byte {
	if last == "" {
		return body
	}
	search := Search{ID: last}
	seen, _ := search.End(body)
	return body[seen:]
}

// IsEventStream reports whether a response has events that can be read.
func IsEventStream(h http.Header) bool {
	kind, _, _ := mime.ParseMediaType(h.Get("Content-Type"))
	return kind == "text/event-stream" && h.Get("Content-Encoding") == ""
}

// An eventReader reads a stream line by line, whatever the pieces are in which it comes.
type eventReader struct {
	field  []byte // the beginning of a line, as much of it as counts
	afterR bool   // the last byte was a CR: an LF belongs to it
}

// longestField is as much of a line as counts: the name and the value of an ID.
const longestField = 1024

// read reads a byte. At the end of a line it returns that line.
func (r *eventReader) read(b byte) (line []byte, ended bool) {
	if b == '\n' && r.afterR {
		r.afterR = false
		return nil, false
	}
	r.afterR = b == '\r'
	if b != '\r' && b != '\n' {
		if len(r.field) < longestField {
			r.field = append(r.field, b)
		}
		return nil, false
	}
	line = r.field
	r.field = r.field[:0]
	return line, true
}

// idOf is the ID that a line gives its event.
func idOf(line []byte) (id []byte, found bool) {
	name, value, _ := bytes.Cut(line, []byte(":"))
	return bytes.TrimPrefix(value, []byte(" ")), string(name) == "id"
}

// An Search looks for the event with an ID.
type Search struct {
	eventReader
	ID   string // the event to find
	here bool   // the event has it
}

// End returns the place after that event, if it ends in this piece of the stream.
func (s *Search) End(piece []byte) (after int, found bool) {
	for i, b := range piece {
		line, ended := s.read(b)
		if !ended {
			continue
		}
		switch id, isID := idOf(line); {
		case len(line) == 0 && s.here:
			if b == '\r' && bytes.HasPrefix(piece[i+1:], []byte("\n")) {
				i++
			}
			return i + 1, true
		case isID:
			s.here = string(id) == s.ID
		}
	}
	return 0, false
}

// AddIDs gives the events of a response an ID if they have none, so that clients can say where they were.
func AddIDs(res *http.Response) {
	if IsEventStream(res.Header) {
		res.Body, res.ContentLength = &numberedStream{ReadCloser: res.Body, name: rand.Text()[:8]}, -1
		res.Header.Del("Content-Length")
	}
}

// A numberedStream is an event stream whose events all have an ID.
type numberedStream struct {
	io.ReadCloser
	eventReader
	name    string // begins the IDs: a client may ask another execution for the events after one of this
	events  int
	hasID   bool
	hasData bool
	ready   []byte
	err     error
}

// Read implements io.Reader.
func (s *numberedStream) Read(p []byte) (int, error) {
	for len(s.ready) == 0 && s.err == nil {
		var n int
		n, s.err = s.ReadCloser.Read(p)
		s.number(p[:n])
	}
	n := copy(p, s.ready)
	if s.ready = s.ready[n:]; len(s.ready) > 0 {
		return n, nil
	}
	return n, s.err
}

// number copies a piece of the stream, and adds the IDs. Each comes last in its event: some clients note an
// ID before they have the event.
func (s *numberedStream) number(piece []byte) {
	s.ready = make([]byte, 0, len(piece)+64)
	for _, b := range piece {
		line, ended := s.read(b)
		if ended && len(line) == 0 {
			if s.hasData && !s.hasID {
				s.events++
				s.ready = fmt.Appendf(s.ready, "id: %s-%d\n", s.name, s.events)
			}
			s.hasData, s.hasID = false, false
		} else if ended {
			_, isID := idOf(line)
			s.hasID = s.hasID || isID
			s.hasData = s.hasData || bytes.HasPrefix(line, []byte("data"))
		}
		s.ready = append(s.ready, b)
	}
}
