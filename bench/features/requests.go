package main

import (
	"crypto/rand"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// requestFeatures returns the features that read a request's or a response's body.
func requestFeatures() []feature {
	const (
		asJSON = "a plain route, and `encoding/json`"
		asXML  = "a plain route, and `encoding/xml`"
	)
	return []feature{
		{"request", "Large request", 100, "kB", "an unguarded request", largeRequest},
		{"upload", "Upload", 1000, "kB", "an unguarded request", largeRequest},
		{"response", "Large response, recorded in Redis", 100, "kB", "an unguarded request, and one `SET`", largeResponse},
		{"replay-large", "Large replay from Redis", 100, "kB", "an unguarded request, and one `GET`", largeReplay},
		{"json", "JSON fingerprint", 10, "kB", asJSON, inRequest(jsonFormat, "fingerprint: {body: json}")},
		{"xml", "XML fingerprint", 10, "kB", asXML, inRequest(xmlFormat, "fingerprint: {body: xml}")},
		{"condition-json", "`error_if` on JSON", 10, "kB", asJSON, inResponse(jsonFormat, "error_if: [{json: /error}]")},
		{"condition-xml", "`error_if` on XML", 10, "kB", asXML, inResponse(xmlFormat, "error_if: [{xml: /order/error}]")},
	}
}

// A format builds and parses documents of one media type.
type format struct {
	mediaType  string
	head, tail string // the tail has a verb for the order's ID
	item       string // has verbs for a number and a text
	parse      func(document string) error
}

var (
	jsonFormat = format{
		"application/json", `{"items":[`, `{}],"id":%q}`, `{"line":%d,"sku":%q,"price":12.5},`,
		func(document string) error { return json.Unmarshal([]byte(document), new(any)) },
	}
	xmlFormat = format{
		"text/xml", "<order>", "<id>%s</id></order>", `<item line="%d"><sku>%s</sku><price>12.5</price></item>`,
		parseXML,
	}
)

func parseXML(document string) error {
	for d := xml.NewDecoder(strings.NewReader(document)); ; {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// orders returns a function that returns an order of about the given size, with a new ID each time.
func (f format) orders(kB int) func() string {
	var items strings.Builder
	for i := 0; items.Len() < kB*1000; i++ {
		fmt.Fprintf(&items, f.item, i, rand.Text())
	}
	return func() string { return f.head + items.String() + fmt.Sprintf(f.tail, rand.Text()) }
}

// respond returns an upstream that always sends the same body.
func respond(mediaType, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", mediaType)
		w.Header().Set("Content-Length", fmt.Sprint(len(body)))
		w.WriteHeader(http.StatusCreated)
		_, _ = io.WriteString(w, body)
	}
}

// twoRoutes returns a route for /plain, and one for /feature that has the given settings. Other
// paths are unguarded.
func twoRoutes(settings string) string {
	const common = "scope_by_route: true, max_request_body: 16MiB, max_response_body: 16MiB"
	return fmt.Sprintf("\n- {name: plain, path: /plain, %s}\n- {name: feature, path: /feature, %[1]s, %s}", common, settings)
}

// post sends a request with a new key, and expects a 201.
func (in *instance) post(path, body string, header ...string) error {
	header = append(header, "Idempotency-Key", rand.Text())
	_, _, err := in.send(http.StatusCreated, "POST", in.url+path, body, header...)
	return err
}

// replay sends a request whose key has been used, and expects a replay with the given body.
func (in *instance) replay(path, key, want string, header ...string) error {
	res, got, err := in.send(http.StatusCreated, "POST", in.url+path, "", append(header, "Idempotency-Key", key)...)
	if err == nil && (res.Header.Get("X-Idempotent-Replay") == "" || string(got) != want) {
		err = fmt.Errorf("got %d bytes with the headers %v, want a replay of %d bytes", len(got), res.Header, len(want))
	}
	return err
}

// record sends a request with a new key, and returns the key and the response's body.
func (in *instance) record(path string) (key, body string, err error) {
	key = rand.Text()
	_, got, err := in.send(http.StatusCreated, "POST", in.url+path, "", "Idempotency-Key", key)
	return key, string(got), err
}

func largeRequest(l *lab, kB int) (result, error) {
	in, err := l.serve(l.upstream(created), "type: memory", twoRoutes(""))
	if err != nil {
		return result{}, err
	}
	body := jsonFormat.orders(kB)()
	return l.compare(20,
		func() error { return in.post("/plain", body, "Content-Type", jsonFormat.mediaType) },
		func() error { return in.post("/unguarded", body, "Content-Type", jsonFormat.mediaType) })
}

func largeResponse(l *lab, kB int) (result, error) {
	body := jsonFormat.orders(kB)()
	in, client, err := l.serveOnRedis(respond(jsonFormat.mediaType, body), twoRoutes(""))
	if err != nil {
		return result{}, err
	}
	return l.compare(10, func() error { return in.post("/plain", "") }, func() error {
		set := func() error { return client.Set(l.ctx, rand.Text(), body, 0).Err() }
		return errors.Join(in.post("/unguarded", ""), l.counted(set))
	})
}

func largeReplay(l *lab, kB int) (result, error) {
	body := jsonFormat.orders(kB)()
	in, client, err := l.serveOnRedis(respond(jsonFormat.mediaType, body), twoRoutes(""))
	if err != nil {
		return result{}, err
	}
	key, _, err := in.record("/plain")
	if err := errors.Join(err, client.Set(l.ctx, key, body, 0).Err()); err != nil {
		return result{}, err
	}
	return l.compare(10, func() error { return in.replay("/plain", key, body) }, func() error {
		get := func() error { return client.Get(l.ctx, key).Err() }
		return errors.Join(in.post("/unguarded", ""), l.counted(get))
	})
}

// inRequest measures the cost of route settings that make the proxy parse the request.
func inRequest(f format, settings string) func(*lab, int) (result, error) {
	return func(l *lab, kB int) (result, error) {
		in, err := l.serve(l.upstream(created), "type: memory", twoRoutes(settings))
		if err != nil {
			return result{}, err
		}
		order := f.orders(kB)
		return l.compare(20, func() error {
			return in.post("/feature", order(), "Content-Type", f.mediaType)
		}, func() error {
			body := order()
			return errors.Join(in.post("/plain", body, "Content-Type", f.mediaType), l.counted(func() error { return f.parse(body) }))
		})
	}
}

// inResponse measures settings that parse the response.
func inResponse(f format, settings string) func(*lab, int) (result, error) {
	return func(l *lab, kB int) (result, error) {
		body := f.orders(kB)()
		routes := strings.Replace(twoRoutes(settings), "/plain,", "/plain, error_if: [],", 1)
		in, err := l.serve(l.upstream(respond(f.mediaType, body)), "type: memory", routes)
		if err != nil {
			return result{}, err
		}
		return l.compare(20, func() error { return in.post("/feature", "") }, func() error {
			return errors.Join(in.post("/plain", ""), l.counted(func() error { return f.parse(body) }))
		})
	}
}
