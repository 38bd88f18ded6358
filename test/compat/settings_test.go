package compat

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

const (
	rollbackHeading = "### Rolling back to " + oldVersion
	removedHeading  = "### Removed"
)

func TestChangelogListsNewSettings(t *testing.T) {
	wantRollbackTable(t, additions(readSchema(t, oldBinary()), readSchema(t, newBinary()), ""), false)
}

// This test validates thousands of routes, so its name keeps it out of the quick `-run TestChangelog`.
func TestNewCombinationsAreListed(t *testing.T) {
	t.Parallel()
	wantRollbackTable(t, newCombinations(t, readSchema(t, oldBinary()).Properties["routes"].Items), true)
}

// wantRollbackTable checks that the rollback table in CHANGELOG.md lists exactly the items in want, which only this
// version accepts. It compares either the table's combinations or its single settings and values.
func wantRollbackTable(t *testing.T, want []string, combinations bool) {
	t.Helper()
	slices.Sort(want)
	listed := listedSettings(t)
	maps.DeleteFunc(listed, func(item string, _ bool) bool { return strings.Contains(item, " with ") != combinations })
	for _, setting := range slices.Compact(want) {
		if !listed[setting] {
			t.Errorf("the old version rejects %q; add it to the first column of a table under %q in CHANGELOG.md", setting, rollbackHeading)
		}
		delete(listed, setting)
	}
	for setting := range listed {
		t.Errorf("CHANGELOG.md lists %q under %q, but the two versions don't differ in it", setting, rollbackHeading)
	}
}

// TestChangelogListsRemovedSettings checks that CHANGELOG.md lists each setting and value that only 0.4.0 has,
// and that the error for a removed setting names its replacement.
func TestChangelogListsRemovedSettings(t *testing.T) {
	old := readSchema(t, oldBinary())
	removed := additions(readSchema(t, newBinary()), old, "")
	slices.Sort(removed)
	notes := changelogSection(t, removedHeading)
	for _, setting := range slices.Compact(removed) {
		if !strings.Contains(notes, "`"+setting+"`") {
			t.Errorf("this version lacks %q; list it under %q in CHANGELOG.md", setting, removedHeading)
		}
		if strings.Contains(setting, ": ") { // the error for a value lists the remaining ones
			continue
		}
		config := flowYAML([]choice{{path: setting, value: `""`}})
		if section, _, _ := strings.Cut(setting, "."); old.Properties[section] == nil {
			config = "routes: [{name: a, path: /a, " + config + "}]"
		}
		file := filepath.Join(t.TempDir(), "idemproxy.yaml")
		harness.WriteFile(t, file, "{"+config+"}")
		out, err := command(newBinary(), "validate", file).CombinedOutput()
		if err == nil || !strings.Contains(string(out), setting+": this setting was removed") {
			t.Errorf("add %q to internal/config/removed.go; validate printed:\n%s", setting, out)
		}
	}
}

// changelogSection returns the text under a heading of CHANGELOG.md, for all versions after the old one.
func changelogSection(t *testing.T, heading string) string {
	t.Helper()
	changelog, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		t.Fatal(err)
	}
	newer, _, found := strings.Cut(string(changelog), "\n## "+oldVersion+" ")
	if !found {
		t.Fatalf("CHANGELOG.md has no heading for %s", oldVersion)
	}
	var text string
	for _, rest := range strings.Split(newer, "\n"+heading+"\n")[1:] {
		section, _, _ := strings.Cut(rest, "\n##")
		text += section
	}
	return text
}

// listedSettings returns the comma-separated items in the first column of the rollback table.
func listedSettings(t *testing.T) map[string]bool {
	t.Helper()
	section := changelogSection(t, rollbackHeading)
	listed := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| (`.*?) \\|").FindAllStringSubmatch(section, -1) {
		for item := range strings.SplitSeq(strings.ReplaceAll(row[1], "`", ""), ", ") {
			listed[item] = true
		}
	}
	return listed
}

// A schema is the part of a JSON Schema that names settings and their values.
type schema struct {
	Type       string
	Enum       []any
	AnyOf      []*schema
	Items      *schema
	Properties map[string]*schema
}

func readSchema(t *testing.T, binary string) (s *schema) {
	t.Helper()
	out, err := command(binary, "schema", "config").Output()
	if err == nil {
		err = json.Unmarshal(out, &s)
	}
	if err != nil {
		t.Fatalf("%s schema config: %v", binary, err)
	}
	return s
}

func command(binary string, args ...string) *exec.Cmd {
	cmd := harness.Command(args...)
	cmd.Path = binary
	return cmd
}

// values returns the values of an enum or a boolean.
func (s *schema) values() (values []string) {
	if s.Type == "boolean" {
		values = []string{"true", "false"}
	}
	for _, v := range s.Enum {
		values = append(values, fmt.Sprint(v))
	}
	for _, alternative := range s.AnyOf {
		values = append(values, alternative.values()...)
	}
	return values
}

// additions returns the settings and values below path that are in current but not in old. A new
// section counts as one setting. Route settings are named relative to the route.
func additions(old, current *schema, path string) (added []string) {
	if path == ".defaults" || path == ".routes[]" {
		path = ""
	}
	if old == nil {
		return []string{path[1:]}
	}
	for _, v := range current.values() {
		if !slices.Contains(old.values(), v) {
			added = append(added, path[1:]+": "+v)
		}
	}
	if current.Items != nil {
		added = append(added, additions(old.Items, current.Items, path+"[]")...)
	}
	for name, property := range current.Properties {
		added = append(added, additions(old.Properties[name], property, path+"."+name)...)
	}
	return added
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

// samples has values for the settings that other settings depend on, but whose schema lists no values.
var samples = map[string]string{
	"key_from": "[{json: /id}]", "tenant_header": "X-Tenant", "identity_header": "X-Account", "identity.headers": "[X-User]",
	"fingerprint.headers": "[X-Action]", "fingerprint.cookies": "[session]", "fingerprint.ignore": "[nonce]",
	"replay_auth.url": "http://auth/check", "release_statuses": "[5xx]", "release_redirects": "[/login]",
	"max_live_keys_per_scope": "10", "cors.origins": "[https://shop.example]", "query": "{action: pay}",
}

// choices returns every enum value, boolean, empty list, and sample of the settings below path.
func choices(s *schema, path string) (all []choice) {
	for _, v := range s.values() {
		all = append(all, choice{path: path, value: v})
	}
	if s.Type == "array" || slices.ContainsFunc(s.AnyOf, func(a *schema) bool { return a.Type == "array" }) {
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

// newCombinations returns the pairs of 0.4.0's route settings that only this version accepts. The
// schema doesn't describe combinations, so both binaries validate a route for every pair.
func newCombinations(t *testing.T, route *schema) (added []string) {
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

// rejectedRoutes validates a configuration with the given routes and returns the invalid ones' indexes.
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
