package config

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"idemproxy/internal/dedup/policy"
)

const reference = "../../configs/idemproxy.yaml"

// TestSampleConfigsAreValid checks that every file in configs loads without errors or warnings.
func TestSampleConfigsAreValid(t *testing.T) {
	files, err := filepath.Glob("../../configs/*.yaml")
	if err != nil || len(files) < 2 {
		t.Fatalf("Glob = %v, %v; want at least two files", files, err)
	}
	for _, file := range files {
		if cfg, err := Load(Sources{File: file}); err != nil {
			t.Error(err)
		} else if warnings := cfg.Warnings(nil); len(warnings) > 0 {
			t.Errorf("%s: got warnings %v, want none", file, warnings)
		}
	}
}

// TestReferenceEqualsDefaults checks that the values in the annotated reference file are the real
// defaults.
func TestReferenceEqualsDefaults(t *testing.T) {
	got, err := Load(Sources{File: reference})
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	route := policy.DefaultRule()
	route.Name, route.Path = "payments", "/api/payments"
	want.Routes = []policy.Rule{route}
	want.origins = got.origins
	if !reflect.DeepEqual(*got, want) {
		t.Errorf("got  %+v\nwant %+v", *got, want)
	}
}

// TestReferenceListsEverySetting checks that the reference file is complete. If a setting's default
// value cannot be written explicitly, the setting must appear in a comment.
func TestReferenceListsEverySetting(t *testing.T) {
	text, err := os.ReadFile(reference)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := Load(Sources{File: reference})
	if err != nil {
		t.Fatal(err)
	}
	walkLeaves(reflect.ValueOf(cfg).Elem(), "", func(path string, field reflect.Value) {
		name := path[strings.LastIndex(path, ".")+1:]
		switch {
		case strings.HasPrefix(path, "defaults."):
		// These settings appear only in comments. A pointer's default (unset) cannot be written,
		// and the settings named here are shown as commented examples.
		case field.Kind() == reflect.Pointer, path == "admin.ready_requires_store", path == "routes[0].response_timeout",
			path == "routes[0].record_response", path == "routes[0].in_flight_status", within("routes[0].release_if", path),
			path == "routes[0].preset", within("routes[0].identity.from", path), path == "routes[0].scope_by_path",
			path == "routes[0].redact_path", path == "routes[0].errors.page_file", within("routes[0].reference", path), within("routes[0].reconcile", path):
			if !regexp.MustCompile(`  # +` + name + ": ").Match(text) {
				t.Errorf("reference has no commented-out example of %s", path)
			}
		case cfg.Origin(path) == "default":
			t.Errorf("reference does not set %s", path)
		}
	})
}
