package keys

import (
	"fmt"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// These tests ask which bodies are the same by value, contract §3.

const byValues = `
  - {name: json, path: "/json", fingerprint: {body: json}}
  - {name: ignore, path: "/ignore", fingerprint: {body: json, ignore: [/timestamp, /items/0/note, "/a~1b"]}}
  - {name: form, path: "/form"}`

func TestBodiesOfTheSameValue(t *testing.T) {
	t.Parallel()
	up, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, byValues)
	for i, tc := range append(sameJSON(), sameForms(t)...) {
		t.Run(tc.name, func(t *testing.T) {
			first, second := tc.first, tc.second
			first.Key = harness.NewKey()
			second.Key = first.Key
			response := p.Send(t, first).WantFresh(t, 201)
			if got := string(up.Last(t).Body); got != first.Body {
				t.Errorf("sent %.200q, the upstream got %.200q", first.Body, got)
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

func sameJSON() []pair {
	body := func(target, name, a, b string, same bool) pair {
		return pair{target + " " + name, harness.Request{Target: target, Body: a}, harness.Request{Target: target, Body: b}, same}
	}
	nested := func(depth int, more string) string {
		return strings.Repeat("[", depth) + more + strings.Repeat("]", depth)
	}
	return []pair{
		body("/json", "members in another order", `{"amount":100,"to":{"name":"a","iban":"b"}}`, "{ \"to\": {\"iban\":\"b\", \"name\":\"a\"},\n\"amount\":100 }", true),
		body("/json", "elements in another order", `{"ids":[1,2]}`, `{"ids":[2,1]}`, false),
		body("/json", "another value", `{"amount":100}`, `{"amount":101}`, false),
		body("/json", "big integers", `{"amount":9007199254740993}`, `{"amount":9007199254740992}`, false),
		body("/json", "another spelling of a number", `{"amount":100}`, `{"amount":100.0}`, false),
		body("/json", "another spelling of a string", `{"to":"Ren\u00e9"}`, `{"to":"René"}`, true),
		body("/json", "duplicate members", `{"amount":1,"amount":100}`, `{"amount":100,"amount":1}`, false),
		body("/json", "duplicate members or one", `{"amount":1,"amount":100}`, `{"amount":100}`, false),
		body("/json", "half a surrogate pair", `{"to":"\ud800"}`, `{"to":"\udbff"}`, false),
		body("/json", "broken bytes", "{\"to\":\"\xff\"}", "{\"to\":\"\xfe\"}", false),
		body("/json", "no JSON", `{"amount":100`, `{"amount": 100`, false),
		body("/json", "no JSON, the same", `{"amount":100`, `{"amount":100`, true),
		body("/json", "deep", nested(200, ""), nested(200, " "), true),
		body("/json", "too deep", nested(100_000, ""), nested(100_000, " "), false),
		body("/json", "nothing or null", "", "null", false),
		body("/json", "large", `{"a":[`+strings.Repeat("10,", 200_000)+`1],"b":1}`, `{"b":1,"a":[`+strings.Repeat("10, ", 200_000)+`1]}`, true),
		body("/ignore", "a time", `{"a":1,"timestamp":"10:00"}`, `{"timestamp":"10:01","a":1}`, true),
		body("/ignore", "a time or none", `{"a":1,"timestamp":"10:00"}`, `{"a":1}`, true),
		body("/ignore", "beside the time", `{"a":1,"timestamp":"10:00"}`, `{"a":2,"timestamp":"10:00"}`, false),
		body("/ignore", "in the first element", `{"items":[{"note":"x"},{}]}`, `{"items":[{"note":"y"},{}]}`, true),
		body("/ignore", "in the second element", `{"items":[{},{"note":"x"}]}`, `{"items":[{},{"note":"y"}]}`, false),
		body("/ignore", "an escaped name", `{"a/b":1}`, `{"a/b":2}`, true),
	}
}

func sameForms(t *testing.T) []pair {
	binary := "f@scan.pdf=%PDF\x00\r\n--\r\n\xff"
	multi := func(name string, same bool, second ...string) pair {
		return pair{"multipart " + name, harness.MultipartRequest(t, "/form", "item=chair", binary, "tag=a", "tag=b"), harness.MultipartRequest(t, "/form", second...), same}
	}
	plain := func(r harness.Request) harness.Request {
		r.Header = []string{"Content-Type: text/plain"}
		return r
	}
	cut := harness.MultipartRequest(t, "/form", "item=chair")
	cut.Body = cut.Body[:len(cut.Body)-6]
	cutOther := harness.MultipartRequest(t, "/form", "item=chair")
	cutOther.Body = cutOther.Body[:len(cutOther.Body)-6]
	return []pair{
		multi("another boundary", true, "item=chair", binary, "tag=a", "tag=b"),
		multi("another order", true, "tag=a", binary, "tag=b", "item=chair"),
		multi("another order of one name", false, "item=chair", binary, "tag=b", "tag=a"),
		multi("another value", false, "item=table", binary, "tag=a", "tag=b"),
		multi("another file", false, "item=chair", binary+"\x00", "tag=a", "tag=b"),
		multi("another file name", false, "item=chair", "f@copy.pdf=%PDF\x00\r\n--\r\n\xff", "tag=a", "tag=b"),
		{"multipart that is cut", cut, cutOther, false},
		{"urlencoded, another order", harness.FormRequest("/form", "a=1&b=2&a=3"), harness.FormRequest("/form", "b=2&a=1&a=3"), true},
		{"urlencoded, another order of one name", harness.FormRequest("/form", "a=1&a=3"), harness.FormRequest("/form", "a=3&a=1"), false},
		{"urlencoded, unreadable", harness.FormRequest("/form", "a=%zz&b=2"), harness.FormRequest("/form", "b=2&a=%zz"), false},
		{"a form by another type", plain(harness.FormRequest("/form", "a=1&b=2")), plain(harness.FormRequest("/form", "b=2&a=1")), false},
		{"a form or text", harness.FormRequest("/form", "a=1"), plain(harness.FormRequest("/form", "a=1")), false},
	}
}

// To read JSON takes several times its memory, and is hardest on a body of nothing but
// short members; yet forty of them at once take little more than their bytes.
func TestBoundedMemoryOfJSON(t *testing.T) {
	up := harness.NewUpstream(t, harness.Created)
	p := harness.StartReleaseBuild(t, harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: byValues})
	var body strings.Builder
	for i := 0; body.Len() < 1<<20-100; i++ {
		fmt.Fprintf(&body, `,"%x":1`, uint32(i)*2654435761)
	}
	req := harness.Request{Target: "/json", Body: "{" + body.String()[1:] + "}"}
	var all []harness.Pending
	for range 40 {
		req.Key = harness.NewKey()
		all = append(all, p.SendAsync(req))
	}
	for _, response := range all {
		response.Wait(t).WantFresh(t, 201)
	}
	peak := p.MemoryKiB(t, "VmHWM") >> 10
	t.Logf("peak %d MiB", peak)
	if peak > 300 {
		t.Errorf("40 bodies of 1 MiB took %d MiB", peak)
	}
}
