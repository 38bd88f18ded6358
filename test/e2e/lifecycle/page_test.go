package lifecycle

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// This file tests errors.page_file.

// navigate returns a browser's request.
func navigate(method, target, key, body string) harness.Request {
	return harness.Request{Method: method, Target: target, Key: key, Body: body, Header: []string{"Sec-Fetch-Mode: navigate"}}
}

// writePage atomically writes a template to file and returns the setting that names it.
func writePage(t *testing.T, file, text string) string {
	t.Helper()
	harness.WriteFile(t, file+".new", text)
	if err := os.Rename(file+".new", file); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("errors: {page_file: %q}", file)
}

func wantPage(t *testing.T, res *harness.Response, status int, text string) {
	t.Helper()
	if res.Status != status || res.Get("Content-Type") != "text/html; charset=utf-8" || !strings.Contains(string(res.Body), text) {
		t.Fatalf("got\n%s\nwant a page with status %d that contains %q", res, status, text)
	}
	if csp := res.Get("Content-Security-Policy"); csp != "" {
		t.Errorf("got Content-Security-Policy %q, want none, so that the page can load the site's assets", csp)
	}
	res.WantNoSecrets(t)
}

func TestExampleErrorPage(t *testing.T) {
	t.Parallel()
	g := harness.NewGate(t)
	up := harness.NewUpstream(t, harness.Gated(g, harness.DropConnection()))
	p := harness.Start(t, harness.Config{
		Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: harness.PaymentsRoute,
		Defaults: "errors: {page_file: ../../../configs/error-page.de.html}",
	})
	order := navigate("POST", "/pay", harness.NewKey(), "tea=1")
	first := p.SendAsync(order)
	g.AwaitArrival(t)
	wantPage(t, p.Send(t, order), 409, "Ihre Anfrage wird bearbeitet")
	g.Open()
	wantPage(t, first.Wait(t), 502, "möglicherweise eingegangen")
	hash := p.Send(t, harness.Request{Key: order.Key, Body: order.Body}).WantRejected(t, 409, "outcome_unknown").KeyHash
	wantPage(t, p.Send(t, order), 409, ">"+hash+"</code>")
	up.WantExecutions(t, 1)

	// Requests that match no route get the page too. Only a GET is known to have changed nothing.
	wantPage(t, p.Send(t, navigate("GET", "/", "", "")), 502, "gerade nicht erreichbar")
	wantPage(t, p.Send(t, navigate("POST", "/contact", "", "text=hi")), 502, "möglicherweise eingegangen")
}

func TestErrorPageDataAndFallback(t *testing.T) {
	t.Parallel()
	// The check at load uses the default status of key_reuse, so it doesn't reach the bad field.
	setting := writePage(t, filepath.Join(t.TempDir(), "page.html"),
		`custom {{.}}{{if and (eq .Code "key_reuse") (eq .Status 409)}}{{.Missing}}{{end}}`)
	_, p := harness.StartWithUpstream(t, harness.MemoryStore(), harness.Created, `
  - {name: payments, path: /pay, mismatch_status: 409, `+setting+`}
  - {name: plain, path: /plain}`)
	req := navigate("POST", "/pay?q=client-data", "", "client-data")
	req.Header = append(req.Header, "X-Request-Id: client-data", "Referer: https://client-data.example")
	const all = "custom {invalid missing_key 400 We couldn&#39;t process your request Please go back, reload the page, and try again. 0 }\n"
	if res := p.Send(t, req); string(res.Body) != all {
		t.Errorf("got\n%s\nwant the body %q", res, all)
	}
	wantPage(t, p.Send(t, navigate("POST", "/plain", "", "")), 400, `<html lang="en">`)

	key := harness.NewKey()
	p.Send(t, navigate("POST", "/pay", key, "tea=1")).WantFresh(t, 201)
	res := p.Send(t, navigate("POST", "/pay", key, "tea=2"))
	wantPage(t, res, 409, "already been submitted")
	if strings.Contains(string(res.Body), "custom") {
		t.Errorf("the built-in page includes output of the failed template:\n%s", res)
	}
	p.AwaitLog(t, "error page failed", "page.html:1", "key_reuse")
}

func TestErrorPageReload(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "page.html")
	up := harness.NewUpstream(t, harness.DropConnection())
	conf := harness.Config{Store: harness.MemoryStore(), UpstreamURL: up.URL, Routes: `  - {name: payments, path: /pay, errors: {page_file: ""}}`}
	p := harness.Start(t, conf)
	shows := func(text string) bool { return string(p.Send(t, navigate("GET", "/", "", "")).Body) == text+"\n" }

	// No route inherits the new default, but it still takes effect.
	conf.Defaults = writePage(t, file, "first")
	p.Reconfigure(t, conf)
	harness.Eventually(t, "the custom page", func() bool { return shows("first") })
	writePage(t, file, "second")
	harness.Eventually(t, "the edited page", func() bool { return shows("second") })

	writePage(t, file, "third\n{{.Tittle}}")
	harness.Eventually(t, "a report of the broken page", func() bool {
		if !shows("second") {
			t.Fatal("a broken template replaced the previous one")
		}
		return strings.Contains(p.Log.String(), "file reload failed")
	})
	p.Reload()
	p.AwaitLog(t, "configuration rejected", "page.html:2")
	for _, command := range []string{"validate", "serve"} {
		exit, _, stderr := harness.Run(t, command, "--config", p.ConfigFile)
		for _, want := range []string{p.ConfigFile + ":", "defaults.errors.page_file", "page.html:2", "Tittle", "can use .Situation"} {
			if exit != 2 || !strings.Contains(stderr, want) {
				t.Errorf("%s: got exit code %d and %q, want 2 and %q", command, exit, stderr, want)
			}
		}
	}
}
