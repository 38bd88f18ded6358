package compat

import (
	"encoding/json"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/changelog"
)

// Package changelog checks single settings and values, which needs no binary.
func TestNewCombinationsAreListed(t *testing.T) {
	t.Parallel()
	changelog.CheckRollbackTable(t, newCombinations(t, changelog.PreviousSchema(t).Properties["routes"].Items), true)
}

func command(binary string, args ...string) *exec.Cmd {
	cmd := harness.Command(args...)
	cmd.Path = binary
	return cmd
}

// A choice is one value of a route setting.
type choice struct {
	path, value string
	sample      bool // the value stands for any value of the setting
}

func (c choice) String() string {
	if c.sample {
		return c.path
	}
	return c.path + ": " + c.value
}

// samples has values for the settings that other settings depend on, but whose schema lists no
// values.
var samples = map[string]string{
	"key_from": "[{json: /id}]", "tenant_header": "X-Tenant", "identity_header": "X-Account", "identity.headers": "[X-User]",
	"fingerprint.headers": "[X-Action]", "fingerprint.cookies": "[session]", "fingerprint.ignore": "[nonce]",
	"replay_auth.url": "http://auth/check", "release_statuses": "[5xx]", "release_redirects": "[/login]",
	"max_live_keys_per_scope": "10", "cors.origins": "[https://shop.example]", "query": "{action: pay}",
}

// choices returns every enum value, boolean, empty list, and sample of the settings below path.
func choices(s *changelog.Schema, path string) (all []choice) {
	for _, v := range s.Values() {
		all = append(all, choice{path: path, value: v})
	}
	if s.Type == "array" || slices.ContainsFunc(s.AnyOf, func(a *changelog.Schema) bool { return a.Type == "array" }) {
		all = append(all, choice{path: path, value: "[]"})
	}
	if v, ok := samples[path]; ok {
		all = append(all, choice{path, v, true})
	}
	for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
		all = append(all, choices(s.Properties[name], strings.TrimPrefix(path+"."+name, "."))...)
	}
	return all
}

// newCombinations returns the pairs of 0.9.0's route settings that only this version accepts. The
// schema doesn't describe combinations, so both binaries validate a route for every pair.
func newCombinations(t *testing.T, route *changelog.Schema) (added []string) {
	t.Helper()
	var pairs [][]choice
	all := choices(route, "")
	for i, a := range all {
		for _, b := range all[i+1:] {
			if a.path != b.path {
				pairs = append(pairs, []choice{a, b})
			}
		}
	}
	for batch := range slices.Chunk(pairs, 100) {
		stillRejected := rejectedRoutes(t, newBinary(), batch)
		for i := range rejectedRoutes(t, oldBinary(), batch) {
			if !stillRejected[i] {
				added = append(added, fmt.Sprintf("%v with %v", batch[i][0], batch[i][1]))
			}
		}
	}
	t.Logf("validated %d pairs of settings", len(pairs))
	return added
}

// rejectedRoutes validates a configuration with the given routes and returns the invalid ones'
// indexes.
func rejectedRoutes(t *testing.T, binary string, routes [][]choice) map[int]bool {
	t.Helper()
	config := "upstream: {url: http://app}\nroutes:\n"
	for i, route := range routes {
		// The version separates the routes' keys, so that no route is rejected because of another.
		config += fmt.Sprintf("  - {name: r%d, path: /r%[1]d, version: v%[1]d, %s}\n", i, flowYAML(route))
	}
	file := filepath.Join(t.TempDir(), "idemproxy.yaml")
	harness.WriteFile(t, file, config)
	out, _ := command(binary, "validate", "--json", file).Output() // exits with 2 if a route is invalid

	var report struct{ Errors []struct{ Setting string } }
	if err := json.Unmarshal(out, &report); err != nil {
		t.Fatalf("%s validate: %v\n%s", binary, err, out)
	}
	rejected := map[int]bool{}
	for _, e := range report.Errors {
		index, _, _ := strings.Cut(strings.TrimPrefix(e.Setting, "routes["), "]")
		i, err := strconv.Atoi(index)
		if err != nil {
			t.Fatalf("%s validate reports an error outside the routes:\n%s", binary, out)
		}
		rejected[i] = true
	}
	return rejected
}

// flowYAML returns settings as the contents of a YAML flow mapping, nesting dotted paths.
func flowYAML(settings []choice) string {
	var fields []string
	sections := map[string][]choice{}
	for _, c := range settings {
		if section, rest, nested := strings.Cut(c.path, "."); nested {
			sections[section] = append(sections[section], choice{path: rest, value: c.value})
		} else {
			fields = append(fields, c.path+": "+c.value)
		}
	}
	for section, nested := range sections {
		if list, ok := strings.CutSuffix(section, "[]"); ok {
			fields = append(fields, list+": [{"+flowYAML(nested)+"}]")
		} else {
			fields = append(fields, section+": {"+flowYAML(nested)+"}")
		}
	}
	return strings.Join(fields, ", ")
}
