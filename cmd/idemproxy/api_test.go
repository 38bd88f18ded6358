package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"idemproxy/internal/budget"
	"idemproxy/internal/config"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/proxy/problem"
	"idemproxy/internal/store/redisstore"
)

const apiFile = "api/v1.txt"

// TestAPI checks that the program has exactly the names and defaults that api/v1.txt lists.
func TestAPI(t *testing.T) {
	listed, current := listedFeatures(t), features{}
	var settings schema
	if err := json.Unmarshal(config.Schema(), &settings); err != nil {
		t.Fatal(err)
	}
	current.addSettings(&settings, "")
	current.add("computed-default unknown_ttl = %v", new(policy.DefaultRule()).EffectiveUnknownTTL())
	current.add("computed-default max_buffered_bytes with GOMEMLIMIT=384MiB = %d, at most %d", budget.Limit(384<<20).Default(), budget.Limit(1<<40).Default())
	current.add("computed-default store.redis.url = %s", redisstore.DefaultURL)
	current.add("computed-default store.key_prefix where it is optional = %s", config.Default().Store.KeyPrefix)
	current.addCommands()
	current.addErrors(t)
	current.addMetrics(t)
	current.addLiterals(t)
	current.addYAML(t, "chart-value ", readSources(t, "deploy/helm/idemproxy/values.yaml"))
	for _, preset := range []policy.Preset{policy.PresetForm, policy.PresetWebhook} {
		current.addYAML(t, "preset "+string(preset)+" ", string(preset.Settings()))
	}
	if lost := listed.without(current); lost != "" {
		t.Errorf("The program has lost or changed these features:\n\n%s\n\nRestore them, because users rely on them in every 1.x. "+
			"Only for a provisional feature, a security fix, or an unsafe default, append \"except FEATURE # REASON\" to %s, "+
			"and update CHANGELOG.md. For a stable feature, REASON begins with \"security:\" or \"unsafe default:\".", lost, apiFile)
	}
	if added := current.without(listed); added != "" {
		t.Errorf("These features are new:\n\n%s\n\nAppend them to %s, which promises them for every 1.x. "+
			"Begin a line with \"provisional\" if its feature may still change.", added, apiFile)
	}
}

// features is a set of lines in the format of api/v1.txt.
type features map[string]bool

func (f features) add(format string, args ...any) { f[fmt.Sprintf(format, args...)] = true }

// without returns the sorted lines that other lacks.
func (f features) without(other features) string {
	return strings.Join(slices.DeleteFunc(slices.Sorted(maps.Keys(f)), func(line string) bool { return other[line] }), "\n")
}

func listedFeatures(t *testing.T) features {
	listed, stable, digest := features{}, features{}, sha256.New()
	for line := range strings.Lines(readSources(t, apiFile)) {
		feature, reason, _ := strings.Cut(strings.TrimSpace(line), " # ")
		switch mark, rest, _ := strings.Cut(feature, " "); mark {
		case "", "#":
		case "released":
			if !strings.HasSuffix(rest, fmt.Sprintf(" %x", digest.Sum(nil))) {
				t.Errorf("%s was edited above %q; undo that with git, and only append lines", apiFile, feature)
			}
		case "except":
			permitted := strings.HasPrefix(reason, "security:") || strings.HasPrefix(reason, "unsafe default:")
			breaksPromise := stable[rest] && !permitted
			if !listed[rest] || reason == "" || breaksPromise {
				t.Errorf("%s: %q must name a listed feature and a reason, which for a stable feature begins with \"security:\" or \"unsafe default:\"", apiFile, feature)
			}
			delete(listed, rest)
		case "provisional":
			listed[rest] = true
		default:
			listed[feature], stable[feature] = true, true
		}
		digest.Write([]byte(line))
	}
	return listed
}

// A schema is the part of a JSON Schema that names settings and their values.
type schema struct {
	Default    any
	Enum       []any
	AnyOf      []*schema
	Items      *schema
	Properties map[string]*schema
}

// addSettings adds the settings below path. TestSchema keeps the schema equal to the program.
func (f features) addSettings(s *schema, path string) {
	for name, property := range s.Properties {
		f.addSettings(property, strings.TrimPrefix(path+"."+name, "."))
	}
	for _, alternative := range s.AnyOf {
		f.addSettings(alternative, path)
	}
	if s.Items != nil {
		f.addSettings(s.Items, path+"[]")
	}
	if path != "" && !strings.HasSuffix(path, "[]") {
		f.add("setting %s", path)
	}
	if strings.HasPrefix(path, "defaults.") {
		return // its values and defaults are those of a route
	}
	for _, value := range s.Enum {
		f.add("setting %s accepts %v", path, value)
	}
	if s.Default != nil {
		f.add("setting %s = %s", path, toJSON(s.Default))
	}
}

func (f features) addCommands() {
	root := newRoot()
	root.InitDefaultCompletionCmd()
	root.InitDefaultVersionFlag()
	for _, cmd := range append(documented(root), root) {
		f.add("command %s", cmd.CommandPath())
		for _, flag := range visibleFlags(cmd) {
			f.add("flag %s --%s = %q", cmd.CommandPath(), flag.Name, flag.DefValue)
			if flag.Shorthand != "" {
				f.add("flag %s -%s is --%s", cmd.CommandPath(), flag.Shorthand, flag.Name)
			}
		}
	}
	f.add("exit-codes success = %d, failure = %d, usage = %d", exitOK, exitFailure, exitUsage)
	for _, state := range dedup.KeyStates() {
		f.add("key-state %s", state)
	}
	for _, object := range jsonObjects {
		for _, field := range object.fields() {
			f.add("json %s.%s %s", object.name, field.name, field.kind)
		}
	}
}

func (f features) addErrors(t *testing.T) {
	for _, reason := range rejection.Reasons() {
		w := httptest.NewRecorder()
		problem.NewWriter(nil).Write(w, new(http.Request), &rejection.Rejection{Reason: reason})
		var body map[string]any
		if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil {
			t.Fatal(err)
		}
		f.add("error %v = %d", body["code"], w.Code)
	}
}

// addMetrics reads the reference, which TestMetricsReference keeps equal to the program.
func (f features) addMetrics(t *testing.T) {
	row, word := regexp.MustCompile("(?m)^\\| `(idemproxy_\\w+)`.*? \\| (\\w+) \\|(.*?)\\|"), regexp.MustCompile(`\w+`)
	for _, m := range row.FindAllStringSubmatch(readSources(t, "docs/reference/metrics.md"), -1) {
		f.add("metric %s %s", m[1], m[2])
		for label := range strings.SplitSeq(m[3], ";") {
			if words := word.FindAllString(label, -1); words != nil {
				f.add("metric %s label %s", m[1], words[0])
				for _, value := range words[1:] {
					f.add("metric %s label %s has %s", m[1], words[0], value)
				}
			}
		}
	}
}

// addLiterals adds the names of which the program has no list, by searching its source.
func (f features) addLiterals(t *testing.T) {
	program := readSources(t, "cmd/*/*.go", "cmd/*/*/*/*.go", "internal/*/*.go", "internal/*/*/*.go", "internal/*/*/*/*.go")
	for kind, search := range map[string]struct{ text, pattern string }{
		"header":         {program, `(?:= |Set\()"((?:Idem\w+|X-Idem\w+|X-Should|Retry)-[\w-]+)"`},
		"variable":       {program, `"(IDEMPROXY_(?:CONFIG)?)"`}, // the others are the prefix and a setting's path
		"admin-path":     {readSources(t, "internal/server/health/*.go"), `"GET (/\w+)"`},
		"log-field":      {readSources(t, "internal/proxy/outcome.go"), `\b(?:zap\.\w+|text|duration|flag)\("(\w+)"`},
		"chart-template": {readSources(t, "deploy/helm/idemproxy/templates/*.tpl"), `define "(idemproxy\.sidecar.*?)"`},
	} {
		for _, m := range regexp.MustCompile(search.pattern).FindAllStringSubmatch(search.text, -1) {
			f.add("%s %s", kind, m[1])
		}
	}
}

// changeableDefault matches the chart's images and resources, which a minor version may change.
var changeableDefault = regexp.MustCompile(`\b(image|image\.repository|resources)$`)

// addYAML adds each value of a YAML document.
func (f features) addYAML(t *testing.T, prefix, text string) {
	var document map[string]any
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		t.Fatal(err)
	}
	for name, value := range document {
		section, _ := value.(map[string]any)
		switch path := prefix + name; {
		case len(section) > 0 && name != "resources":
			f.addYAML(t, path+".", toJSON(section))
		case changeableDefault.MatchString(path):
			f.add("%s", path)
		default:
			f.add("%s = %s", path, toJSON(value))
		}
	}
}

func toJSON(value any) string {
	text, _ := json.Marshal(value) // the value was decoded from JSON or YAML
	return string(text)
}

// readSources concatenates the repository's files that match the patterns, except for tests.
func readSources(t *testing.T, patterns ...string) string {
	t.Helper()
	var all strings.Builder
	for _, pattern := range patterns {
		files, _ := fs.Glob(os.DirFS("../.."), pattern)
		for _, file := range files {
			text, err := os.ReadFile("../../" + file)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(file, "_test.go") {
				all.Write(text)
			}
		}
	}
	return all.String()
}
