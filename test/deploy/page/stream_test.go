package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/browser"

	"idemproxy/test/support/testenv"
)

// These tests cover pages that lose their connection during a streamed response.

// eventSource is the directory of a common SSE client library, which scripts/test.sh installs.
const eventSource = "../../../.cache/pages/node_modules/@microsoft/fetch-event-source/lib/esm"

const modelRoutes = `[{name: model, path: /v1/chat/completions, in_flight: wait, event_ids: true, on_unknown_outcome: release}]`

// A model is a fake LLM API that streams numbered words until the test ends the response through
// the model's ends channel.
type model struct {
	*httptest.Server
	mu       sync.Mutex
	requests int
	sent     string      // text of the latest response
	ends     chan ending // ends the response in progress
}

type ending bool

const (
	complete ending = true
	abort    ending = false
)

// newModel starts a server for the fake LLM API. The server also hosts a page that uses the
// sample script to call the API.
func newModel(t *testing.T) *model {
	t.Helper()
	if _, err := os.Stat(eventSource); err != nil {
		testenv.Unavailable(t, "%v; run make test SUITE=page", err)
	}
	program, err := os.ReadFile("../../../examples/clients/stream.js")
	if err != nil {
		t.Fatal(err)
	}
	m, mux := &model{ends: make(chan ending)}, http.NewServeMux()
	mux.HandleFunc("POST /v1/chat/completions", m.write)
	mux.HandleFunc("GET /lib/{file}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/javascript")
		// the library's imports omit the .js extension
		http.ServeFile(w, r, eventSource+"/"+strings.TrimSuffix(r.PathValue("file"), ".js")+".js")
	})
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><link rel=icon href=data:,><p id=response></p>
<script type=importmap>{"imports": {"@microsoft/fetch-event-source": "/lib/index.js"}}</script>
<script type=module>%s; document.title = "complete"</script>`, program)
	})
	m.Server = httptest.NewServer(mux)
	t.Cleanup(func() { close(m.ends); m.Close() })
	return m
}

func (m *model) write(w http.ResponseWriter, _ *http.Request) {
	m.mu.Lock()
	m.requests++
	m.sent = ""
	m.mu.Unlock()
	w.Header().Set("Content-Type", "text/event-stream")
	for n := 1; ; n++ {
		m.mu.Lock()
		word := fmt.Sprintf("%d.%d ", m.requests, n)
		m.sent += word
		m.mu.Unlock()
		fmt.Fprintf(w, `data: {"choices": [{"delta": {"content": %q}}]}`+"\n\n", word)
		_ = http.NewResponseController(w).Flush()
		select {
		case end := <-m.ends:
			if end == abort {
				panic(http.ErrAbortHandler)
			}
			fmt.Fprint(w, "data: [DONE]\n\n")
			return
		case <-time.After(10 * time.Millisecond): // delay between words
		}
	}
}

// text returns the text of the latest response and the number of requests received.
func (m *model) text() (sent string, requests int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sent, m.requests
}

// hide hides the tab if yes is true and shows it otherwise.
func (b *tab) hide(yes bool) {
	b.t.Helper()
	state := browser.WindowStateNormal
	if yes {
		state = browser.WindowStateMinimized
	}
	window := callCDP(b, browser.GetWindowForTarget, browser.GetWindowForTargetParams{})
	callCDP(b, browser.SetWindowBounds, browser.SetWindowBoundsParams{WindowID: window.WindowID, Bounds: &browser.Bounds{WindowState: state}})
	b.until(fmt.Sprintf("document.hidden === %t", yes))
}

const shown = `document.querySelector("#response").textContent`

// waitMoreText waits until the page shows more of the response.
func (b *tab) waitMoreText() {
	b.t.Helper()
	b.until(fmt.Sprintf("%s.length > %d", shown, js[int](b, shown+".length")))
}

// The SSE client library aborts its request when the tab is hidden, and retries when the tab is
// shown again. The upstream must be called only once.
func TestTabHiddenDuringStream(t *testing.T) {
	t.Parallel()
	m := newModel(t)
	b := open(t, start(t, setup{upstream: m.URL, routes: modelRoutes}).url, "/", "")
	for range 5 {
		b.waitMoreText()
		b.hide(true)
		before, _ := m.text()
		testenv.Eventually(t, "the model has streamed more text", func() bool { now, _ := m.text(); return len(now) > len(before)+200 })
		b.hide(false)
	}
	b.waitMoreText()
	m.ends <- complete
	b.until(`document.title === "complete"`)
	if sent, requests := m.text(); requests != 1 || js[string](b, shown) != sent {
		t.Errorf("the model got %d requests (want 1) and sent\n%s\nthe page shows\n%s", requests, sent, js[string](b, shown))
	}
	if posts := b.nonGETRequests(); len(posts) != 6 {
		t.Errorf("got requests %v, want 6", posts)
	}
}

// If the upstream aborts a response, the page shows only the text from the retry's response.
func TestUpstreamAbortsStream(t *testing.T) {
	t.Parallel()
	m := newModel(t)
	b := open(t, start(t, setup{upstream: m.URL, routes: modelRoutes}).url, "/", "network: .*ERR_INCOMPLETE_CHUNKED_ENCODING")
	b.waitMoreText()
	m.ends <- abort
	b.until(shown + `.startsWith("2.1 ")`)
	m.ends <- complete
	b.until(`document.title === "complete"`)
	if sent, requests := m.text(); requests != 2 || js[string](b, shown) != sent {
		t.Errorf("the model got %d requests (want 2) and sent\n%s\nthe page shows\n%s", requests, sent, js[string](b, shown))
	}
}
