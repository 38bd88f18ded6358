package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// FuzzLoad checks that every error has a position within the file and a single-line message.
func FuzzLoad(f *testing.F) {
	files, _ := filepath.Glob("testdata/*.yaml")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(string(text))
	}
	for _, text := range []string{
		"", "routes: []", "routes:\n  - {name: a, path: /a}\n", "server: {listen: 8080}", "upstream: {url: \"http://user:pass@x\"}", "a: b", "- 1", "\t", "{",
		"routes:\n  - {name: a, path: /a}\n  - {name: a, path: /a}\n", "defaults: {ttl: -1s, name: x}", "limits: {max_buffered_bytes: 99999999999999GiB}",
		"server: {tls: {cert_file: x}, trusted_proxies: [x, 10.0.0.0/8]}", "x: &a [*a]", "a: ${A", "store: {type: redis, redis: {url: \"redis://:p@h:x\"}}", "routes: {a: b}", "log: null",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		_, err := Load(Sources{Text: text})
		if err == nil {
			return
		}
		loadErr, ok := errors.AsType[*Error](err)
		if !ok || len(loadErr.Diagnostics) == 0 {
			t.Fatalf("got %v, want an *Error with diagnostics", err)
		}
		lines := strings.Count(text, "\n") + strings.Count(text, "\r") + 1
		for _, diag := range loadErr.Diagnostics {
			at := diag.Origin
			if at.Source == "" || at.Line < 1 || at.Column < 1 || at.Line > lines+1 || diag.Message == "" || strings.ContainsAny(diag.Message, "\n\r") {
				t.Errorf("got %+v, want a valid position and a single-line message", diag)
			}
		}
	})
}
