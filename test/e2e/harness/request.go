package harness

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"mime/multipart"
	"net/textproto"
	"net/url"
	"strings"
	"testing"
)

// Request describes an HTTP/1.x request, which is sent without any validation or normalization.
type Request struct {
	Method string   // POST if empty
	Target string   // "/pay" if empty
	Host   string   // "service.example" if empty
	Key    string   // Idempotency-Key; omitted if empty
	Header []string // complete "Name: value" lines
	Body   string
	Proto  string // HTTP/1.1 if empty

	Unframed   bool   // omit the automatic Content-Length; Header may supply the framing
	Raw        string // the entire request; overrides the fields above
	CloseWrite bool   // half-close the connection after the last byte
}

// Bytes returns the request in wire format.
func (r Request) Bytes() []byte {
	if r.Raw != "" {
		return []byte(r.Raw)
	}
	or := func(s, otherwise string) string {
		if s == "" {
			return otherwise
		}
		return s
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s %s\r\nHost: %s\r\n", or(r.Method, "POST"), or(r.Target, "/pay"), or(r.Proto, "HTTP/1.1"), or(r.Host, "service.example"))
	if r.Key != "" {
		fmt.Fprintf(&b, "Idempotency-Key: %s\r\n", r.Key)
	}
	for _, line := range r.Header {
		b.WriteString(line + "\r\n")
	}
	if !r.Unframed && r.Method != "GET" {
		fmt.Fprintf(&b, "Content-Length: %d\r\n", len(r.Body))
	}
	return []byte(b.String() + "\r\n" + r.Body)
}

// Secrets returns the parts of r that the proxy must not log or echo.
func (r Request) Secrets() []string {
	parts := []string{r.Key, strings.Trim(r.Key, `"`), r.Body}
	for _, line := range r.Header {
		_, value, _ := strings.Cut(line, ":")
		_, credential, _ := strings.Cut(strings.TrimSpace(value), " ")
		parts = append(parts, strings.TrimSpace(value), credential)
		// also treat individual values, such as cookie values, as secrets
		parts = append(parts, pairs(value)...)
	}
	if _, query, ok := strings.Cut(r.Target, "?"); ok {
		for _, parameter := range strings.FieldsFunc(query, func(c rune) bool { return c == '&' || c == ';' }) {
			_, value, _ := strings.Cut(parameter, "=")
			parts = append(parts, value)
			if plain, err := url.QueryUnescape(value); err == nil {
				parts = append(parts, plain)
			}
		}
	}
	return filterByLength(parts)
}

// secrets returns the parts of r that the proxy must not log: the body and cookies.
func (r *Response) secrets() []string {
	parts := []string{string(r.Body)}
	for _, cookie := range r.Values("Set-Cookie") {
		parts = append(parts, pairs(cookie)...)
	}
	return filterByLength(parts)
}

// pairs returns the values of a header's name=value pairs.
func pairs(header string) []string {
	var values []string
	for pair := range strings.SplitSeq(header, ";") {
		if _, value, ok := strings.Cut(pair, "="); ok {
			values = append(values, strings.TrimSpace(value))
		}
	}
	return values
}

// filterByLength drops values longer than 4 KiB and values short enough to appear in a log by
// coincidence.
func filterByLength(parts []string) []string {
	var secrets []string
	for _, s := range parts {
		if len(s) >= 12 && len(s) <= 4096 {
			secrets = append(secrets, s)
		}
	}
	return secrets
}

// AllBytes returns a string that contains each of the 256 byte values exactly once.
func AllBytes() string {
	b := make([]byte, 256)
	for i := range b {
		b[i] = byte(i)
	}
	return string(b)
}

// AccountHeader returns a header that identifies the client to [AccountPaymentsRoute].
func AccountHeader() []string { return []string{"X-Account: alice"} }

// RandomBody returns size pseudorandom bytes, seeded by the execution number.
func RandomBody(execution, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(execution)}).Read(b)
	return b
}

// Unique returns prefix with a random suffix.
func Unique(prefix string) string { return fmt.Sprintf("%s-%016x", prefix, rand.Uint64()) }

// NewKey returns a random UUID, as SDKs send it. For a key that the proxy takes to be guessable,
// use [Unique].
func NewKey() string {
	return fmt.Sprintf("%08x-%04x-4000-8000-%012x", rand.Uint32(), rand.IntN(1<<16), rand.Int64N(1<<48))
}

// MultipartRequest returns a request with a multipart/form-data body and a random boundary. Each
// field is "name=content" or "name@filename=content".
func MultipartRequest(t *testing.T, target string, fields ...string) Request {
	t.Helper()
	var b bytes.Buffer
	w := multipart.NewWriter(&b)
	for _, f := range fields {
		name, content, _ := strings.Cut(f, "=")
		name, file, isFile := strings.Cut(name, "@")
		h := textproto.MIMEHeader{"Content-Disposition": {fmt.Sprintf("form-data; name=%q", name)}}
		if isFile {
			h.Set("Content-Disposition", fmt.Sprintf("form-data; name=%q; filename=%q", name, file))
			h.Set("Content-Type", "application/octet-stream")
		}
		p, err := w.CreatePart(h)
		if err == nil {
			_, err = p.Write([]byte(content))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return Request{Target: target, Header: []string{"Content-Type: " + w.FormDataContentType()}, Body: b.String()}
}

// FormRequest returns a request with a URL-encoded form body.
func FormRequest(target, body string) Request {
	return Request{Target: target, Header: []string{"Content-Type: application/x-www-form-urlencoded"}, Body: body}
}
