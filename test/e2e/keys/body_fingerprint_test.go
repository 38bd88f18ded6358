package keys

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

// This file tests that JSON and form bodies are fingerprinted by value rather than byte for byte.

const bodyRoutes = `
  - {name: json, path: "/json", fingerprint: {body: json}}
  - {name: ignore, path: "/ignore", fingerprint: {body: json, ignore: [/timestamp, /items/0/note, "/a~1b"]}}
  - {name: form, path: "/form"}`

func TestEquivalentBodies(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, bodyRoutes)
	for i, tc := range append(jsonPairs(), formPairs(t)...) {
		t.Run(tc.name, func(t *testing.T) {
			first, second := tc.first, tc.second
			first.Key = harness.NewKey()
			second.Key = first.Key
			response := p.Send(t, first).WantFresh(t, 201)
			if got := string(up.Last(t).Body); got != first.Body {
				t.Errorf("upstream got body %.200q, want %.200q", got, first.Body)
			}
			again := p.Send(t, second)
			if tc.same {
				again.WantReplayOf(t, response)
			} else {
				again.WantRejected(t, 422, "key_reuse")
			}
			p.Send(t, first).WantReplayOf(t, response)
			up.WantExecutions(t, i+1)
		})
	}
}

func jsonPairs() []requestPair {
	body := func(target, name, a, b string, same bool) requestPair {
		return requestPair{target + " " + name, harness.Request{Target: target, Body: a}, harness.Request{Target: target, Body: b}, same}
	}
	nested := func(depth int, more string) string {
		return strings.Repeat("[", depth) + more + strings.Repeat("]", depth)
	}
	return []requestPair{
		body("/json", "reordered members", `{"amount":100,"to":{"name":"a","iban":"b"}}`, "{ \"to\": {\"iban\":\"b\", \"name\":\"a\"},\n\"amount\":100 }", true),
		body("/json", "reordered elements", `{"ids":[1,2]}`, `{"ids":[2,1]}`, false),
		body("/json", "different value", `{"amount":100}`, `{"amount":101}`, false),
		body("/json", "big integers", `{"amount":9007199254740993}`, `{"amount":9007199254740992}`, false),
		body("/json", "different number notation", `{"amount":100}`, `{"amount":100.0}`, false),
		body("/json", "different string escapes", `{"to":"Ren\u00e9"}`, `{"to":"René"}`, true),
		body("/json", "duplicate members", `{"amount":1,"amount":100}`, `{"amount":100,"amount":1}`, false),
		body("/json", "duplicate member removed", `{"amount":1,"amount":100}`, `{"amount":100}`, false),
		body("/json", "lone surrogates", `{"to":"\ud800"}`, `{"to":"\udbff"}`, false),
		body("/json", "invalid UTF-8", "{\"to\":\"\xff\"}", "{\"to\":\"\xfe\"}", false),
		body("/json", "invalid JSON", `{"amount":100`, `{"amount": 100`, false),
		body("/json", "identical invalid JSON", `{"amount":100`, `{"amount":100`, true),
		body("/json", "deep", nested(200, ""), nested(200, " "), true),
		body("/json", "too deep", nested(100_000, ""), nested(100_000, " "), false),
		body("/json", "empty body and null", "", "null", false),
		body("/json", "large", `{"a":[`+strings.Repeat("10,", 200_000)+`1],"b":1}`, `{"b":1,"a":[`+strings.Repeat("10, ", 200_000)+`1]}`, true),
		body("/ignore", "ignored member differs", `{"a":1,"timestamp":"10:00"}`, `{"timestamp":"10:01","a":1}`, true),
		body("/ignore", "ignored member missing", `{"a":1,"timestamp":"10:00"}`, `{"a":1}`, true),
		body("/ignore", "other member differs", `{"a":1,"timestamp":"10:00"}`, `{"a":2,"timestamp":"10:00"}`, false),
		body("/ignore", "in the first element", `{"items":[{"note":"x"},{}]}`, `{"items":[{"note":"y"},{}]}`, true),
		body("/ignore", "in the second element", `{"items":[{},{"note":"x"}]}`, `{"items":[{},{"note":"y"}]}`, false),
		body("/ignore", "escaped name", `{"a/b":1}`, `{"a/b":2}`, true),
	}
}

func formPairs(t *testing.T) []requestPair {
	binary := "f@scan.pdf=%PDF\x00\r\n--\r\n\xff"
	multi := func(name string, same bool, second ...string) requestPair {
		return requestPair{"multipart " + name, harness.MultipartRequest(t, "/form", "item=chair", binary, "tag=a", "tag=b"), harness.MultipartRequest(t, "/form", second...), same}
	}
	plain := func(r harness.Request) harness.Request {
		r.Header = []string{"Content-Type: text/plain"}
		return r
	}
	truncated := harness.MultipartRequest(t, "/form", "item=chair")
	truncated.Body = truncated.Body[:len(truncated.Body)-6]
	truncatedOther := harness.MultipartRequest(t, "/form", "item=chair")
	truncatedOther.Body = truncatedOther.Body[:len(truncatedOther.Body)-6]
	return []requestPair{
		multi("different boundary", true, "item=chair", binary, "tag=a", "tag=b"),
		multi("reordered fields", true, "tag=a", binary, "tag=b", "item=chair"),
		multi("reordered values of one field", false, "item=chair", binary, "tag=b", "tag=a"),
		multi("different value", false, "item=table", binary, "tag=a", "tag=b"),
		multi("different file", false, "item=chair", binary+"\x00", "tag=a", "tag=b"),
		multi("different file name", false, "item=chair", "f@copy.pdf=%PDF\x00\r\n--\r\n\xff", "tag=a", "tag=b"),
		{"multipart truncated", truncated, truncatedOther, false},
		{"urlencoded, reordered fields", harness.FormRequest("/form", "a=1&b=2&a=3"), harness.FormRequest("/form", "b=2&a=1&a=3"), true},
		{"urlencoded, reordered values of one field", harness.FormRequest("/form", "a=1&a=3"), harness.FormRequest("/form", "a=3&a=1"), false},
		{"urlencoded, unparsable", harness.FormRequest("/form", "a=%zz&b=2"), harness.FormRequest("/form", "b=2&a=%zz"), false},
		{"form sent as plain text", plain(harness.FormRequest("/form", "a=1&b=2")), plain(harness.FormRequest("/form", "b=2&a=1")), false},
		{"form and plain text", harness.FormRequest("/form", "a=1"), plain(harness.FormRequest("/form", "a=1")), false},
	}
}

// TestBoundedMemoryOfJSON verifies that peak memory stays bounded while 40 JSON bodies are
// fingerprinted concurrently. Parsing a body takes several times its size in memory, and an object
// with many short members is the worst case.
func TestBoundedMemoryOfJSON(t *testing.T) {
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartReleaseBuild(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: bodyRoutes})
	var body strings.Builder
	for i := 0; body.Len() < 1<<20-100; i++ {
		fmt.Fprintf(&body, `,"%x":1`, uint32(i)*2654435761)
	}
	req := harness.Request{Target: "/json", Body: "{" + body.String()[1:] + "}"}
	// A busy machine may need minutes for all of them, so only the time between two responses is
	// limited.
	const requests = 40
	results := make(harness.Pending, requests)
	for range requests {
		req.Key = harness.NewKey()
		conn, req := p.Dial(t), req
		_ = conn.SetDeadline(time.Time{})
		go func() {
			_, _ = conn.Write(req.Bytes()) // reading fails too
			res, err := conn.Reader.ReadResponse(req)
			results <- harness.Result{Response: res, Err: err}
		}()
	}
	for range requests {
		results.Wait(t).WantFresh(t, 201)
	}
	peak := p.MemoryKiB(t, "VmHWM") >> 10
	t.Logf("peak %d MiB", peak)
	if peak > 300 {
		t.Errorf("40 bodies of 1 MiB used %d MiB, want at most 300", peak)
	}
}
