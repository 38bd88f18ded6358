package config

import (
	"slices"
	"testing"
)

func TestChanges(t *testing.T) {
	const before = "store: {key_prefix: a}\nlog: {level: info}\nroutes: [{name: a, path: /a}, {name: b, path: /b, ttl: 1h}]\n"
	for name, tc := range map[string]struct {
		after string
		want  []string
	}{
		"no change":         {before, nil},
		"explicit default":  {before + "limits: {max_concurrent: 1024}\n", nil},
		"values":            {"store: {key_prefix: b}\nlog: {level: debug}\nroutes: [{name: a, path: /a}, {name: b, path: /b, ttl: 2h, require_tenant: false, tenant_header: X}]\n", []string{"store.key_prefix", "log.level", "routes[1].ttl", "routes[1].tenant_header", "routes[1].require_tenant"}},
		"route removed":     {"store: {key_prefix: a}\nroutes: [{name: a, path: /a}]\n", []string{"routes"}},
		"inherited default": {before + "defaults: {ttl: 3h}\n", []string{"routes[0].ttl"}},
		"lists":             {before + "server: {trusted_proxies: []}\n", []string{"server.trusted_proxies"}},
	} {
		t.Run(name, func(t *testing.T) {
			got := load(t, before).Changes(load(t, tc.after))
			slices.Sort(got)
			slices.Sort(tc.want)
			if !slices.Equal(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// Some settings mean something else if they are omitted than if they spell out their default.
func TestChangesBetweenOmittedAndExplicit(t *testing.T) {
	const plain = "routes: [{name: a, path: /a}]"
	const webhook = "routes: [{name: a, path: /a, preset: webhook, key_from: [{header: X-Event}]"
	for name, tc := range map[string]struct{ omitted, explicit, want string }{
		"limit":           {plain, "routes: [{name: a, path: /a, max_response_body: 1MiB}]", "max_response_body"},
		"inherited limit": {plain, plain + "\ndefaults: {max_response_body: 1MiB}", "max_response_body"},
		"built-in route":  {"defaults: {ttl: 1h}", "defaults: {ttl: 1h, max_response_body: 1MiB}", "max_response_body"},
		"no conditions":   {plain, "routes: [{name: a, path: /a, error_if: []}]", "error_if"},
		"webhook methods": {webhook + "}]", webhook + ", methods: [POST]}]", "methods"},
	} {
		t.Run(name, func(t *testing.T) {
			omitted, explicit := load(t, tc.omitted), load(t, tc.explicit)
			want := []string{"routes[0]." + tc.want}
			if got := omitted.Changes(explicit); !slices.Equal(got, want) {
				t.Errorf("after adding it: got %q, want %q", got, want)
			}
			if got := explicit.Changes(omitted); !slices.Equal(got, want) {
				t.Errorf("after removing it: got %q, want %q", got, want)
			}
		})
	}
}

func TestReloadable(t *testing.T) {
	for path, want := range map[string]bool{
		"routes": true, "routes[3].ttl": true, "limits.max_concurrent": true, "log.level": true, "log.access": true,
		"log.format": false, "log": false, "store.type": false, "server.listen": false, "limitsx": false, "upstream.url": false,
	} {
		if Reloadable(path) != want {
			t.Errorf("Reloadable(%q) = %v, want %v", path, !want, want)
		}
	}
}
