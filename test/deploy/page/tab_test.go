package page

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"idemproxy/test/support/testenv"
)

// A tab is a browser tab that records its console messages and network requests.
type tab struct {
	t       *testing.T
	context context.Context
	origin  string
	allowed *regexp.Regexp // console messages that the test expects

	mu        sync.Mutex
	anyOrigin bool // requests to other origins are allowed
	messages  []string
	requests  []string // "METHOD URL"
}

// open opens a page in a new tab. The test fails if the page sends a request to another origin or
// logs a console message that doesn't match the given regular expression.
func open(t *testing.T, origin, path, allowed string) *tab {
	t.Helper()
	if suite.browser == nil {
		t.Skip("no chromium")
	}
	ctx, end := chromedp.NewContext(suite.browser, chromedp.WithNewBrowserContext())
	b := &tab{t: t, context: ctx, origin: origin, allowed: regexp.MustCompile("(?s)^(" + allowed + ")$")}
	if err := chromedp.Listen(ctx, b.onEvent); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			b.screenshot("failed")
			t.Logf("the page has made %d requests, and shows:\n%.2000s", b.countRequests(""), b.text("body"))
		}
		end()
		b.check()
	})
	callCDP(b, network.Enable, network.EnableParams{})
	callCDP(b, log.Enable, cdp.Empty{})
	callCDP(b, runtime.Enable, cdp.Empty{})
	b.do(chromedp.EmulateViewport(1280, 900), chromedp.Navigate(origin+path))
	return b
}

func (b *tab) onEvent(event any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch e := event.(type) {
	case *log.EventEntryAdded:
		if e.Entry.Level != log.EntryLevelVerbose {
			b.messages = append(b.messages, fmt.Sprintf("%s: %s", e.Entry.Source, e.Entry.Text))
		}
	case *runtime.EventConsoleAPICalled:
		b.messages = append(b.messages, fmt.Sprintf("console.%s", e.Type))
	case *runtime.EventExceptionThrown:
		b.messages = append(b.messages, (&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error())
	case *page.EventJavascriptDialogOpening:
		b.messages = append(b.messages, "dialog: "+e.Message)
	case *network.EventRequestWillBeSent:
		b.requests = append(b.requests, e.Request.Method+" "+e.Request.URL)
	}
}

func (b *tab) check() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.messages {
		if !b.allowed.MatchString(c) {
			b.t.Errorf("unexpected console message: %s", c)
		}
	}
	for _, a := range b.requests {
		if _, url, _ := strings.Cut(a, " "); !b.anyOrigin && !strings.HasPrefix(url, b.origin+"/") {
			b.t.Errorf("unexpected cross-origin request: %s", a)
		}
	}
}

// nonGETRequests returns all non-GET requests that the tab has sent so far.
func (b *tab) nonGETRequests() (all []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, a := range b.requests {
		if !strings.HasPrefix(a, "GET ") {
			all = append(all, strings.Replace(a, b.origin, "", 1))
		}
	}
	return all
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.context, time.Minute)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		b.t.Fatal(err)
	}
}

// callCDP sends a Chrome DevTools Protocol command and returns its result.
func callCDP[P, R any](b *tab, command cdp.Command[P, R], params P) R {
	b.t.Helper()
	r, err := chromedp.Call(b.context, command, params)
	if err != nil {
		b.t.Fatal(err)
	}
	return r
}

// js evaluates a JavaScript expression and returns the result, awaiting it if it is a promise.
func js[T any](b *tab, expression string) T {
	b.t.Helper()
	v, err := chromedp.Run(b.context, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		b.t.Fatalf("%s: %v", expression, err)
	}
	return v
}

// until waits until a JavaScript expression is true. It polls from Go, because the page's
// Content-Security-Policy blocks the polling script that chromedp would inject.
func (b *tab) until(expression string) {
	b.t.Helper()
	testenv.Eventually(b.t, expression, func() bool { return js[bool](b, expression) })
}

// waitText waits until the element that matches selector contains the given text.
func (b *tab) waitText(selector, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("(document.querySelector(%s)?.innerText || '').includes(%s)", quote(selector), quote(text)))
}

func (b *tab) click(selector string) {
	b.t.Helper()
	b.do(chromedp.Click(chromedp.CSS(selector)))
}

// waitAccepts waits until a button accepts clicks.
func (b *tab) waitAccepts(selector string) {
	b.t.Helper()
	b.until("((e) => e.checkVisibility() && !e.ariaDisabled)(document.querySelector(" + quote(selector) + "))")
}

// confirm confirms the dialog.
func (b *tab) confirm() {
	b.t.Helper()
	b.waitAccepts("#confirm-yes")
	b.click("#confirm-yes")
}

// fill replaces the contents of an input field.
func (b *tab) fill(selector, text string) {
	b.t.Helper()
	js[bool](b, "document.querySelector("+quote(selector)+").select() || true")
	b.do(chromedp.SendKeys(chromedp.CSS(selector), text))
}

// paste is like fill, but inserts the text in one step, including characters that have no key.
func (b *tab) paste(selector, text string) {
	b.t.Helper()
	js[bool](b, "((e) => (e.focus(), e.select(), true))(document.querySelector("+quote(selector)+"))")
	callCDP(b, input.InsertText, input.InsertTextParams{Text: text})
}

// signIn enters the token and waits for the page to load.
func (b *tab) signIn() {
	b.t.Helper()
	b.until("!document.querySelector('#signin').hidden")
	b.fill("#token", token)
	b.click("#token-form button")
	b.until("!document.querySelector('#open').hidden")
	b.until("document.querySelector('#keys-note').textContent !== ''")
}

// resize sets the viewport's size and checks that nothing overflows horizontally.
func (b *tab) resize(width, height int64) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(width, height))
	wide := js[[]string](b, `(async () => {
		await new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)));
		const most = document.documentElement.clientWidth;
		const all = [...document.querySelectorAll("body *")].filter((e) => e.getClientRects().length && e.getBoundingClientRect().right > most + 0.5);
		if (document.documentElement.scrollWidth > most) all.push(document.documentElement);
		return all.map((e) => e.tagName + "." + e.className + "#" + e.id);
	})()`)
	if len(wide) > 0 {
		b.t.Errorf("elements overflow a width of %d: %v", width, wide)
	}
}

func (b *tab) setDarkMode(yes bool) {
	b.t.Helper()
	scheme := "light"
	if yes {
		scheme = "dark"
	}
	callCDP(b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
}

// screenshot saves a screenshot as a test artifact and returns it. It captures the whole page, or
// only the viewport if a dialog is open.
func (b *tab) screenshot(name string) []byte {
	b.t.Helper()
	take := chromedp.FullScreenshot(100)
	if js[bool](b, "document.querySelector('dialog[open]') !== null") {
		take = chromedp.CaptureScreenshot()
	}
	png, err := chromedp.Run(b.context, take)
	if err != nil {
		b.t.Errorf("screenshot: %v", err)
		return nil
	}
	file := filepath.Join(b.t.ArtifactDir(), name+".png")
	if err := os.WriteFile(file, png, 0o600); err != nil {
		b.t.Error(err)
	}
	return png
}

func quote(text string) string {
	raw, _ := json.Marshal(text)
	return string(raw)
}

// typeText types text into the focused element.
func (b *tab) typeText(text string) {
	b.t.Helper()
	b.do(chromedp.KeyEvent(text))
}

// press presses a named key, such as "Tab".
func (b *tab) press(name string) {
	b.t.Helper()
	b.do(chromedp.KeyEvent(map[string]string{"Tab": kb.Tab, "Enter": kb.Enter, "Escape": kb.Escape, "ArrowDown": kb.ArrowDown}[name]))
}

// openUnrestricted opens a page that may log any message and send requests to any origin.
func openUnrestricted(t *testing.T, url string) *tab {
	t.Helper()
	b := open(t, url, "/", ".*")
	b.mu.Lock()
	defer b.mu.Unlock()
	b.anyOrigin = true
	return b
}
