package config

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/keysettings"
)

var imageFile = Sources{File: "../../deploy/image/etc/idemproxy/idemproxy.yaml"}

// routesWith sets the variables, which have the form NAME=value, and loads the routes.
func routesWith(t *testing.T, from Sources, variables ...string) []policy.Rule {
	t.Helper()
	t.Setenv("IDEMPROXY_UPSTREAM_URL", "http://app")
	for _, entry := range variables {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	cfg, err := Load(from)
	if err != nil {
		t.Fatal(err)
	}
	return cfg.Routes
}

// A user who replaces the image's file with one that lists the same route keeps the keys.
func TestImageFileKeepsItsKeySettings(t *testing.T) {
	listed := Sources{Text: "routes: [{name: default, path: /, missing_header: pass-through}]"}
	for _, variable := range []string{"TTL=1h", "IDENTITY_HEADER=X-Account", "VERSION=2"} {
		t.Run(variable, func(t *testing.T) {
			want := keysettings.Digest(routesWith(t, listed, "IDEMPROXY_DEFAULTS_"+variable))
			if got := keysettings.Digest(routesWith(t, imageFile)); got != want {
				t.Errorf("digest = %s, want %s", got, want)
			}
		})
	}
}

func TestAdviceForLoneSecondRouteKeepsTheCatchAll(t *testing.T) {
	for _, variable := range []string{"TTL=1h", "MISSING_HEADER=reject"} {
		t.Run(variable, func(t *testing.T) {
			builtIn := routesWith(t, imageFile, "IDEMPROXY_DEFAULTS_"+variable)[0]
			t.Setenv("IDEMPROXY_ROUTES_1_NAME", "orders")
			t.Setenv("IDEMPROXY_ROUTES_1_PATH", "/orders")
			_, err := Load(imageFile)
			if err == nil {
				t.Fatal("route 1 was accepted without route 0")
			}
			routes := routesWith(t, imageFile, regexp.MustCompile(`IDEMPROXY_\w+=\S+`).FindAllString(err.Error(), -1)...)
			if len(routes) != 2 || !reflect.DeepEqual(routes[0], builtIn) {
				t.Errorf("got %+v, want the built-in route and one more", routes)
			}
		})
	}
}
