package sse_test

import (
	"bytes"
	"errors"
	"io"
	"iter"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"

	"idemproxy/internal/proxy/sse"
)

const bom = "\uFEFF"

// splits yields every way to cut s into three chunks, some of which may be empty, and then the
// split into single bytes.
func splits(s string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		var single []string
		for i := range len(s) {
			single = append(single, s[i:i+1])
			for j := i; j <= len(s); j++ {
				if !yield([]string{s[:i], s[i:j], s[j:]}) {
					return
				}
			}
		}
		yield(single)
	}
}

// resume returns what follows the event with the given ID, or everything if there is no such event.
func resume(chunks []string, id string) string {
	finder := sse.Finder{ID: id}
	for i, chunk := range chunks {
		if offset, found := finder.Scan([]byte(chunk)); found {
			rest := chunk[offset:] + strings.Join(chunks[i+1:], "")
			if offset == len(chunk) && strings.HasSuffix(chunk, "\r") {
				// the second half of a CRLF; clients ignore the empty line
				return strings.TrimPrefix(rest, "\n")
			}
			return rest
		}
	}
	return strings.Join(chunks, "")
}

func TestResume(t *testing.T) {
	// The client's last event has the ID 1.
	for name, tc := range map[string]struct{ skipped, rest string }{
		"LF":                  {"id: 1\ndata: a\n\n", "id: 2\ndata: b\n\n"},
		"CR":                  {"id: 1\rdata: a\r\r", "id: 2\rdata: b\r\r"},
		"CRLF":                {"id: 1\r\ndata: a\r\n\r\n", "id: 2\r\ndata: b\r\n\r\n"},
		"LF, then CR":         {"id: 1\n\r", "data: b\n\n"},
		"CRLF, then LF":       {"id: 1\r\n\n", "data: b\n\n"},
		"later event":         {"id: 0\n\ndata: a\nid: 1\n\n", "data: b\n\n"},
		"last event":          {"id: 1\n\n", ""},
		"no space":            {"id:1\n\n", "data: b\n\n"},
		"comments":            {": id: 1\n\nid: 1\n:\n: ping\n\n", ": ping\n\n"},
		"last ID of an event": {"id: 1\nid: 0\n\nid: 0\nid: 1\n\n", "data: b\n\n"},
		"repeated ID":         {"id: 1\n\n", "id: 1\n\n"},
		"BOM":                 {bom + "id: 1\ndata: a\n\n", "data: b\n\n"},
		"BOM in a later line": {"", "\n" + bom + "id: 1\n\n"},
		"no IDs":              {"", "data: 1\n\ndata: id: 1\n\n"},
		"other IDs":           {"", "id: 10\n\nid:  1\n\nid: 1 \n\nid: 1:1\n\n"},
		"other fields":        {"", "ID: 1\n\nid : 1\n\n id: 1\n\nidx: 1\n\n"},
		"ID is cleared":       {"", "id: 1\nid\n\n"},
		"unfinished event":    {"", "id: 1\r\ndata: a\r\n"},
		"empty":               {"", ""},
	} {
		t.Run(name, func(t *testing.T) {
			if got := sse.After([]byte(tc.skipped+tc.rest), "1"); string(got) != tc.rest {
				t.Errorf("After returned %q, want %q", got, tc.rest)
			}
			for chunks := range splits(tc.skipped + tc.rest) {
				if got := resume(chunks, "1"); got != tc.rest {
					t.Fatalf("chunks %q: resumed with %q, want %q", chunks, got, tc.rest)
				}
			}
		})
	}
}

func TestAfter(t *testing.T) {
	for name, tc := range map[string]struct{ id, skipped, rest string }{
		"no Last-Event-ID": {"", "", "id:\n\ndata: a\n\n"},
		"long ID":          {strings.Repeat("7", 1000), "id: " + strings.Repeat("7", 1000) + "\n\n", "data: b\n\n"},
		"long line":        {"1", "data: " + strings.Repeat("a", 5000) + "\nid: 1\n\n", "data: b\n\n"},
	} {
		if got := sse.After([]byte(tc.skipped+tc.rest), tc.id); string(got) != tc.rest {
			t.Errorf("%s: got %q, want %q", name, got, tc.rest)
		}
	}
}

// addIDs returns body as modified by AddIDs.
func addIDs(body ...io.Reader) io.Reader {
	res := &http.Response{Header: http.Header{"Content-Type": {"text/event-stream"}}, Body: io.NopCloser(io.MultiReader(body...))}
	sse.AddIDs(res)
	return res.Body
}

var randomPrefix = regexp.MustCompile(`[A-Z2-7]{8}-`)

func TestAddIDs(t *testing.T) {
	for name, tc := range map[string]struct{ in, want string }{
		"LF":               {"data: a\n\ndata: b\n\n", "data: a\nid: #1\n\ndata: b\nid: #2\n\n"},
		"CR":               {"data: a\r\rdata: b\r\r", "data: a\rid: #1\n\rdata: b\rid: #2\n\r"},
		"CRLF":             {"data: a\r\n\r\ndata: b\r\n\r\n", "data: a\r\nid: #1\n\r\ndata: b\r\nid: #2\n\r\n"},
		"several lines":    {"data: a\ndata: b\nevent: c\n\n", "data: a\ndata: b\nevent: c\nid: #1\n\n"},
		"empty data":       {"data\n\n", "data\nid: #1\n\n"},
		"own IDs":          {"id: x\ndata: a\n\ndata: b\n\ndata: c\nid\n\n", "id: x\ndata: a\n\ndata: b\nid: #1\n\ndata: c\nid\n\n"},
		"no data":          {"data: a\n\n\n: data\n\nretry: 5\n\n", "data: a\nid: #1\n\n\n: data\n\nretry: 5\n\n"},
		"ID in a comment":  {":id: x\ndata: a\n\n", ":id: x\ndata: a\nid: #1\n\n"},
		"BOM":              {bom + "data: a\n\n", bom + "data: a\nid: #1\n\n"},
		"BOM and own ID":   {bom + "id: x\ndata: a\n\n", bom + "id: x\ndata: a\n\n"},
		"unfinished event": {"data: a\r\n", "data: a\r\n"},
		"empty":            {"", ""},
	} {
		t.Run(name, func(t *testing.T) {
			for chunks := range splits(tc.in) {
				var body []io.Reader
				for _, chunk := range chunks {
					body = append(body, strings.NewReader(chunk))
				}
				out, err := io.ReadAll(addIDs(body...))
				if got := randomPrefix.ReplaceAllString(string(out), "#"); got != tc.want || err != nil {
					t.Fatalf("chunks %q: got %q and error %v, want %q", chunks, got, err, tc.want)
				}
			}
		})
	}
}

func TestAddedIDsDifferBetweenExecutions(t *testing.T) {
	first, _ := io.ReadAll(addIDs(strings.NewReader("data: a\n\n")))
	second, _ := io.ReadAll(addIDs(strings.NewReader("data: a\n\n")))
	if bytes.Equal(first, second) {
		t.Errorf("both streams are %q, want different IDs", first)
	}
}

// The upstream's last read returns both data and an error, and the added ID doesn't fit in the
// caller's buffer.
func TestAddIDsReturnsErrorAfterData(t *testing.T) {
	broken := errors.New("broken")
	upstream := iotest.DataErrReader(io.MultiReader(strings.NewReader("data: a\n\n"), iotest.ErrReader(broken)))
	out, err := io.ReadAll(iotest.OneByteReader(addIDs(upstream)))
	if got, want := randomPrefix.ReplaceAllString(string(out), "#"), "data: a\nid: #1\n\n"; got != want || !errors.Is(err, broken) {
		t.Errorf("got %q and error %v, want %q and error %v", got, err, want, broken)
	}
}

func TestAddIDsChangesOnlyEventStreams(t *testing.T) {
	for _, tc := range []struct {
		contentType, encoding string
		want                  bool
	}{
		{"text/event-stream", "", true},
		{"Text/Event-Stream; charset=utf-8", "", true},
		{"text/event-stream", "gzip", false},
		{"application/x-ndjson", "", false},
		{"", "", false},
	} {
		header := http.Header{"Content-Type": {tc.contentType}, "Content-Encoding": {tc.encoding}, "Content-Length": {"9"}}
		res := &http.Response{Header: header, ContentLength: 9, Body: io.NopCloser(strings.NewReader("data: a\n\n"))}
		sse.AddIDs(res)
		body, _ := io.ReadAll(res.Body)
		got := [...]bool{sse.IsEventStream(header), len(body) > 9, res.ContentLength == -1, header.Get("Content-Length") == ""}
		if got != [...]bool{tc.want, tc.want, tc.want, tc.want} {
			t.Errorf("%q, %q: event stream, ID added, length unknown, header removed = %v, want all %v", tc.contentType, tc.encoding, got, tc.want)
		}
	}
}
