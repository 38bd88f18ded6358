package page

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/browser"

	"idemproxy/test/testenv"
)

// Pages that lose their connection while a response comes.

// eventSource is the library that pages use for event streams. It is installed by scripts/test.sh.
const eventSource = "../../../.cache/pages/node_modules/@microsoft/fetch-event-source/lib/esm"

const modelRoutes = `[{name: model, path: /v1/chat/completions, in_flight: wait, event_ids: true, on_unknown_outcome: release}]`

// A model streams numbered words until it is told how to end, as the API of a language model does.
type model struct {
	*httptest.Server
	mu    sync.Mutex
	asked int
	said  string      // in the last response
	ends  chan ending // of the response that is running
}

type ending bool

const (
	whole    ending = true
	breakOff ending = false
)

// newModel serves the model, and a page that asks it. The page's program is that of the cookbook.
func newModel(t *testing.T) *model {
	t.Helper()
	if _, err := os.Stat(eventSource); err != nil {
		testenv.Unavailable(t, "%v; run make test-deploy", err)
	}
	cookbook, err := os.ReadFile("../../../docs/cookbook.md")
	if err != nil {
		t.Fatal(err)
	}
	program := regexp.MustCompile("(?s)```javascript elsewhere: make test-deploy\n(.*?)```").FindSubmatch(cookbook)
	if program == nil {
		t.Fatal("docs/cookbook.md has no program for a page")
	}
	m, mux := &model{ends: make(chan ending)}, http.NewServeMux()
	mux.HandleFunc("POST /v1/chat/completions", m.write)
	mux.HandleFunc("GET /lib/{file}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/javascript")
		http.ServeFile(w, r, eventSource+"/"+strings.TrimSuffix(r.PathValue("file"), ".js")+".js") // its files import each other without .js
	})
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><link rel=icon href=data:,><p id=response></p>
<script type=importmap>{"imports": {"@microsoft/fetch-event-source": "/lib/index.js"}}</script>
<script type=module>%s; document.title = "whole"</script>`, program[1])
	})
	m.Server = httptest.NewServer(mux)
	t.Cleanup(func() { close(m.ends); m.Close() })
	return m
}

func (m *model) write(w http.ResponseWriter, _ *http.Request) {
	m.mu.Lock()
	m.asked++
	m.said = ""
	m.mu.Unlock()
	w.Header().Set("Content-Type", "text/event-stream")
	for n := 1; ; n++ {
		m.mu.Lock()
		word := fmt.Sprintf("%d.%d ", m.asked, n)
		m.said += word
		m.mu.Unlock()
		fmt.Fprintf(w, `data: {"choices": [{"delta": {"content": %q}}]}`+"\n\n", word)
		_ = http.NewResponseController(w).Flush()
		select {
		case end := <-m.ends:
			if end == breakOff {
				panic(http.ErrAbortHandler)
			}
			fmt.Fprint(w, "data: [DONE]\n\n")
			return
		case <-time.After(10 * time.Millisecond): // its pace
		}
	}
}

// text is what the model has said in its last response, and how often it was asked.
func (m *model) text() (said string, asked int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.said, m.asked
}

// hide hides the tab, or shows it again.
func (b *tab) hide(yes bool) {
	b.t.Helper()
	state := browser.WindowStateNormal
	if yes {
		state = browser.WindowStateMinimized
	}
	window := called(b, browser.GetWindowForTarget, browser.GetWindowForTargetParams{})
	called(b, browser.SetWindowBounds, browser.SetWindowBoundsParams{WindowID: window.WindowID, Bounds: &browser.Bounds{WindowState: state}})
	b.until(fmt.Sprintf("document.hidden === %t", yes))
}

const shown = `document.querySelector("#response").textContent`

// reads waits until the page shows more of the response.
func (b *tab) reads() {
	b.t.Helper()
	b.until(fmt.Sprintf("%s.length > %d", shown, js[int](b, shown+".length")))
}

// The library aborts its request when the tab is hidden, and sends it again when it is shown.
func TestATabIsHiddenWhileAResponseComes(t *testing.T) {
	t.Parallel()
	m := newModel(t)
	b := open(t, start(t, setup{upstream: m.URL, routes: modelRoutes}).url, "/", "")
	for range 5 {
		b.reads()
		b.hide(true)
		before, _ := m.text()
		eventually(t, "the model goes on", func() bool { now, _ := m.text(); return len(now) > len(before)+200 })
		b.hide(false)
	}
	b.reads()
	m.ends <- whole
	b.until(`document.title === "whole"`)
	if said, asked := m.text(); asked != 1 || js[string](b, shown) != said {
		t.Errorf("the model was asked %d times and said\n%s\nthe page shows\n%s", asked, said, js[string](b, shown))
	}
	if posts := b.changing(); len(posts) != 6 {
		t.Errorf("requests of the page: %v", posts)
	}
}

// After a response that broke off, the page shows the next one alone.
func TestAResponseBreaksOff(t *testing.T) {
	t.Parallel()
	m := newModel(t)
	b := open(t, start(t, setup{upstream: m.URL, routes: modelRoutes}).url, "/", "network: .*ERR_INCOMPLETE_CHUNKED_ENCODING")
	b.reads()
	m.ends <- breakOff
	b.until(shown + `.startsWith("2.1 ")`)
	m.ends <- whole
	b.until(`document.title === "whole"`)
	if said, asked := m.text(); asked != 2 || js[string](b, shown) != said {
		t.Errorf("the model was asked %d times and said\n%s\nthe page shows\n%s", asked, said, js[string](b, shown))
	}
}

// `idemproxy demo` has a page on which people break the connection.
func TestDemo(t *testing.T) {
	t.Parallel()
	address := testenv.FreeAddr()
	demo := exec.Command(suite.binary, "demo", "--listen", address)
	if err := demo.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = demo.Process.Kill(); _ = demo.Wait() })
	eventually(t, "the demo serves", func() bool {
		res, err := http.Get("http://" + address)
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == http.StatusOK
	})
	b := open(t, "http://"+address, "/", "")
	for i := range 2 {
		b.says("#response", []string{"word by word", "I go on writing"}[i])
		b.click("#button")
		b.says("#broken", fmt.Sprint(i+1))
		b.shot(fmt.Sprint("demo-broken-", i))
	}
	b.says("#state", "The text is coming.")
	b.accessible("demo")
	b.says("#state", "all of it")
	b.shot("demo-end")
	text := strings.ReplaceAll(js[string](b, shown), "connection broken", "")
	if !strings.HasPrefix(text, "Response no. 1. I write") || !strings.HasSuffix(text, "all of it again. ") || strings.Count(text, "word by word") != 1 {
		t.Errorf("the page shows %s", text)
	}
	if asked := js[string](b, "document.querySelector('#asked').textContent"); asked != "1" {
		t.Errorf("the service was asked %s times", asked)
	}
}
