package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// The client must detect every kind of wrong response, or the benchmark's results are meaningless.
func TestClientDetectsWrongResponses(t *testing.T) {
	const good = `{"id":"pay_1"}`
	for name, test := range map[string]struct {
		first, second http.HandlerFunc
		want          string // substring of the error, or empty for success
	}{
		"valid":                        {responds(201, good, false), responds(201, good, true), ""},
		"wrong status":                 {responds(409, good, false), nil, "status 409"},
		"replayed instead of executed": {responds(201, good, true), nil, "replayed is true"},
		"executed instead of replayed": {responds(201, good, false), responds(201, good, false), "replayed is false"},
		"different body":               {responds(201, good, false), responds(201, `{"id":"pay_2"}`, true), "not a replay"},
		"not from the upstream":        {responds(201, "hello", false), nil, "not a new response"},
		"truncated body": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "100")
			w.WriteHeader(201)
			fmt.Fprint(w, good)
		}, nil, "read body"},
		"no length": {func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, good)
			_ = http.NewResponseController(w).Flush()
		}, nil, "no Content-Length"},
		"no response": {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, nil, "read header"},
	} {
		t.Run(name, func(t *testing.T) {
			var keys []string
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				keys = append(keys, r.Header.Get("Idempotency-Key"))
				if len(keys) == 1 {
					test.first(w, r)
				} else {
					test.second(w, r)
				}
			}))
			defer server.Close()
			c := newClient(guarded, "run-00000-")
			if err := c.connect(strings.TrimPrefix(server.URL, "http://"), time.Now().Add(10*time.Second)); err != nil {
				t.Fatal(err)
			}
			defer c.close()
			err := c.pay()
			if err == nil {
				err = c.retry()
			}
			switch {
			case test.want == "" && (err != nil || keys[0] != keys[1] || len(keys[0]) != keyLength):
				t.Errorf("got error %v, keys %q", err, keys)
			case test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want)):
				t.Errorf("got error %v, want one with %q", err, test.want)
			}
		})
	}
}

func responds(status int, body string, replayed bool) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if replayed {
			w.Header().Set("X-Idempotent-Replay", "true")
		}
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}
