package config

import (
	"errors"
	"strings"
	"testing"
)

func TestCheckStoreChoices(t *testing.T) {
	const postgres = "store: {type: postgres, postgres: {url: 'postgres://u@h/d'"
	for text, want := range map[string]string{
		"":                              "store.type",
		"store: {key_prefix: 'a:'}":     "store.type",
		"routes: [{name: a, path: /a}]": "store.type",
		"routes: [{name: a, path: /a, mode: observe}, {name: b, path: /b}]":            "store.type",
		"routes: [{name: a, path: /a, mode: observe}, {name: b, path: /b, mode: off}]": "",
		"routes: []": "",
		"defaults: {mode: observe}\nstore: {type: redis}":   "",
		"store: {type: memory}":                             "",
		"store: {type: file}":                               "",
		"store: {type: redis}":                              "store.key_prefix",
		"store: {type: redis, redis: {url: 'redis://h/3'}}": "store.key_prefix",
		"store: {type: redis, key_prefix: 'idem:'}":         "",
		postgres + "}}":                                     "store.key_prefix",
		postgres + ", table: idemproxy.idempotency_keys}}":  "store.key_prefix",
		postgres + ", table: idemproxy.payments}}":          "",
		postgres + "}, key_prefix: 'a:'}":                   "",
	} {
		got := ""
		if invalid, ok := errors.AsType[*Error](load(t, text).CheckStoreChoices()); ok {
			got = invalid.Diagnostics[0].Path
		}
		if got != want {
			t.Errorf("%q: got an error for the setting %q, want %q", text, got, want)
		}
	}
}

func TestCheckRunningStore(t *testing.T) {
	const observe = "defaults: {mode: observe}\n"
	for _, tc := range []struct{ initial, next, want string }{
		{observe, "store: {type: memory}", ""},
		{observe, "store: {type: file}", "without store.type"},
		{observe, observe + "store: {type: file}", ""},
		{observe + "store: {type: redis}", "store: {type: redis, key_prefix: 'idem:'}", ""},
		{observe + "store: {type: redis}", "store: {type: redis, key_prefix: 'a:'}", "without store.key_prefix"},
		{"store: {type: memory}", "store: {type: file}", ""},
	} {
		err := load(t, tc.next).CheckRunningStore(load(t, tc.initial))
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("from %q to %q: got error %v, want %q", tc.initial, tc.next, err, tc.want)
		}
	}
}
