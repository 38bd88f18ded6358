package harness

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// A Field is a header or trailer line.
type Field struct{ Name, Value string }

// Response is an HTTP/1.x response as it was received. Field order and duplicate fields are
// preserved. The chunked transfer coding is the only encoding that is decoded.
type Response struct {
	request  Request
	Interim  []int // status codes of the 1xx responses that preceded this one
	Line     string
	Status   int
	Fields   []Field
	Body     []byte
	Trailers []Field
}

// Values returns the values of the named header field, ignoring the case of the name.
func (r *Response) Values(name string) []string {
	var values []string
	for _, f := range r.Fields {
		if strings.EqualFold(f.Name, name) {
			values = append(values, f.Value)
		}
	}
	return values
}

// Get returns the first value of the named header field, or "" if there is none.
func (r *Response) Get(name string) string {
	if v := r.Values(name); len(v) > 0 {
		return v[0]
	}
	return ""
}

func (r *Response) String() string {
	var b strings.Builder
	fmt.Fprintln(&b, r.Line)
	for _, f := range r.Fields {
		fmt.Fprintf(&b, "%s: %s\n", f.Name, f.Value)
	}
	fmt.Fprintf(&b, "\n%.600q", r.Body)
	for _, f := range r.Trailers {
		fmt.Fprintf(&b, "\n%s: %s", f.Name, f.Value)
	}
	return b.String()
}

// ResponseReader parses HTTP/1.x responses. Unlike net/http, it preserves the order of fields and
// doesn't tolerate malformed framing.
type ResponseReader struct{ Buf *bufio.Reader }

// NewResponseReader returns a ResponseReader that reads from r.
func NewResponseReader(r io.Reader) *ResponseReader { return &ResponseReader{bufio.NewReader(r)} }

// ReadResponse reads the complete response to req.
func (w *ResponseReader) ReadResponse(req Request) (*Response, error) {
	res, err := w.ReadHead(req)
	if err != nil {
		return nil, err
	}
	return res, w.ReadBody(res)
}

// ReadHead reads any 1xx responses, followed by the final response's status line and header.
func (w *ResponseReader) ReadHead(req Request) (*Response, error) {
	res := &Response{request: req}
	for {
		line, err := w.ReadLine()
		if err != nil {
			return nil, fmt.Errorf("read status line: %w", err)
		}
		proto, rest, _ := strings.Cut(line, " ")
		code, _, _ := strings.Cut(rest, " ")
		status, err := strconv.Atoi(code)
		if err != nil || !strings.HasPrefix(proto, "HTTP/1.") {
			return nil, fmt.Errorf("not a status line: %q", line)
		}
		res.Line, res.Status = line, status
		if res.Fields, err = w.ReadFields(); err != nil {
			return nil, fmt.Errorf("read header: %w", err)
		}
		if status >= 200 || status == 101 {
			return res, nil
		}
		res.Interim = append(res.Interim, status)
	}
}

// ReadBody reads the body and the trailers.
func (w *ResponseReader) ReadBody(res *Response) (err error) {
	switch {
	case res.request.Method == "HEAD" || res.Status == 204 || res.Status == 304 || res.Status == 101:
	case strings.EqualFold(res.Get("Transfer-Encoding"), "chunked"):
		var body bytes.Buffer
		for more := true; more && err == nil; {
			more, err = w.chunk(&body)
		}
		res.Body = body.Bytes()
		if err == nil {
			res.Trailers, err = w.ReadFields()
		}
	case res.Get("Content-Length") != "":
		var n int
		if n, err = strconv.Atoi(res.Get("Content-Length")); err != nil {
			break
		}
		res.Body = make([]byte, n)
		_, err = io.ReadFull(w.Buf, res.Body)
	default:
		res.Body, err = io.ReadAll(w.Buf)
	}
	if err != nil {
		return fmt.Errorf("read body of %q: %w", res.Line, err)
	}
	return nil
}

// chunk reads one chunk and reports whether more follow.
func (w *ResponseReader) chunk(into *bytes.Buffer) (more bool, err error) {
	line, err := w.ReadLine()
	if err != nil {
		return false, err
	}
	n, err := strconv.ParseUint(line, 16, 31)
	if err != nil || n == 0 {
		return false, err
	}
	if _, err := io.CopyN(into, w.Buf, int64(n)); err != nil {
		return false, err
	}
	if end, err := w.ReadLine(); err != nil || end != "" {
		return false, errors.Join(err, fmt.Errorf("a chunk ends with %q", end))
	}
	return true, nil
}

// ReadFields reads header or trailer fields until it reaches an empty line.
func (w *ResponseReader) ReadFields() ([]Field, error) {
	var fields []Field
	for {
		line, err := w.ReadLine()
		if err != nil || line == "" {
			return fields, err
		}
		name, value, ok := strings.Cut(line, ":")
		if !ok {
			return nil, fmt.Errorf("not a header line: %q", line)
		}
		fields = append(fields, Field{name, strings.TrimSpace(value)})
	}
}

// ReadLine reads a line and strips its line ending.
func (w *ResponseReader) ReadLine() (string, error) {
	line, err := w.Buf.ReadString('\n')
	if err != nil {
		return "", errors.Join(err, truncatedLineError(line))
	}
	return strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "\r"), nil
}

func truncatedLineError(line string) error {
	if line == "" {
		return nil
	}
	return fmt.Errorf("the last line is truncated: %q", line)
}

// WantSimpleError checks that r is a proxy error in the simple format, with the given status, code,
// and message.
func (r *Response) WantSimpleError(t *testing.T, status int, code, message string) {
	t.Helper()
	if r.Status != status || r.Get("Content-Type") != "application/json" {
		t.Fatalf("got\n%s\nwant a %d JSON response", r, status)
	}
	keyHash := regexp.MustCompile(`[\w-]{43}`).Find(r.Body)
	if concernsKey := code != "missing_key" && code != "upstream_unreachable"; concernsKey && keyHash == nil {
		t.Errorf("got body %s, want a key_hash", r.Body)
	}
	want, _ := json.Marshal(struct {
		Error   string `json:"error"`
		Code    string `json:"code"`
		KeyHash string `json:"key_hash,omitempty"`
	}{message, code, string(keyHash)})
	if string(r.Body) != string(want)+"\n" {
		t.Errorf("got body %s, want %s", r.Body, want)
	}
	if r.Get("Cache-Control") != "no-store" {
		t.Errorf("got Cache-Control %q, want no-store", r.Get("Cache-Control"))
	}
	r.WantNoSecrets(t)
}
