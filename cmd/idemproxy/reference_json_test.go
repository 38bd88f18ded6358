package main

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"idemproxy/cmd/idemproxy/internal/keys"
	"idemproxy/internal/config"
	"idemproxy/internal/control/keyadmin"
)

// A jsonObject is a kind of object in the commands' --json output.
type jsonObject struct {
	name, introduction string
	value              any
	descriptions       map[string]string // by field; "-" for one that only the control API fills in
}

var jsonObjects = []jsonObject{
	{"Key", "`keys show` prints one key, and `keys list` one on each line. `keys purge` of a single key prints its former state.", keyadmin.KeyDetails{}, map[string]string{
		"key_hash":            "The key's identifier in commands, logs, and error responses.",
		"state":               "`free`, `in_progress`, `unknown`, `completed`, or `unreadable`.",
		"route":               "The route's name.",
		"instance":            "The instance that claimed the key, until the key is completed.",
		"since":               "When the key was claimed or completed.",
		"cause":               "[Why the outcome is unknown](../operations/unknown-outcomes.md#find-the-cause), or why the response was not stored.",
		"method":              "The request's method. A completed key has this field and the next two only after a 5xx or a match of `error_if`.",
		"path":                "The request's path, unless the route redacts it.",
		"request_id":          "The request's `X-Request-Id`.",
		"reference":           "The value that the route's `reference` selects. A completed key has it only after an error.",
		"reference_inexact":   "The reference was truncated or altered, so it may not match your database.",
		"lease_left_seconds":  "The time until the lease of a key in progress expires.",
		"ttl_left_seconds":    "The time until the key expires.",
		"status":              "The status of the recorded response.",
		"error_if":            "The response has a 2xx status, but matched the route's `error_if` or its default.",
		"response_not_stored": "The request was executed, but retries can't get its response.",
		"size_bytes":          "The stored size.",
	}},
	{"Purge", "`keys purge` prints this object if you give it filters.", keyadmin.PurgeResult{}, map[string]string{
		"removed": "The number of purged keys. After an error, it is a minimum.",
		"next":    "-",
	}},
	{"Resolution", "`keys resolve` prints this object for a single key.", keyadmin.ResolveResult{}, map[string]string{
		"resolved": "The number of resolved keys.",
		"kept":     "-",
	}},
	{"Row", "`keys resolve --from-file` prints one line for each row.", keys.RowResult{}, map[string]string{
		"line":            "The row's line in the file.",
		"key_hash":        "The key's identifier.",
		"result":          "`resolved`, `would-resolve`, `skipped`, `unmarked`, or, after an error, `unconfirmed`.",
		"outcome":         "`executed` or `not-executed`.",
		"response_status": "The status of the response that the row supplies.",
		"code":            "Why the row was skipped: `key_free`, `key_live`, `key_completed`, `key_changed`, or `reference_changed`.",
	}},
	{"Validation", "`validate` prints this object.", validationResult{}, map[string]string{
		"file":                  "The file's name, or `environment`.",
		"valid":                 "The configuration has no errors. `--strict` doesn't affect this field.",
		"routes":                "The number of routes, or 0 if there are errors.",
		"errors":                "[Diagnostics](#diagnostic) that make the configuration invalid.",
		"warnings":              "Diagnostics that fail `--strict`.",
		"notes":                 "Diagnostics that a correct deployment can have.",
		"key_settings_compared": "`--check-store` has compared the routes with the store's key settings.",
		"guarantees":            "A [guarantee](#guarantee) for each route, and then one for the store.",
	}},
	{"Diagnostic", "An error, warning, or note of `validate`.", config.Diagnostic{}, map[string]string{
		"source":  "The file or environment variable that has the setting.",
		"line":    "The line in that file, starting at 1.",
		"column":  "The column, starting at 1.",
		"setting": "The setting's path, such as `routes[0].ttl`.",
		"message": "The problem and its remedy.",
	}},
	{"Guarantee", "One entry of the [guarantee report](../concepts/guarantees.md#the-guarantee-report).", config.Guarantee{}, map[string]string{
		"name":             "The route's name, or `store`.",
		"match":            "The requests that the route guards.",
		"level":            "For a route, `exactly once`, `at most once`, `at least once`, `one at a time`, or `unguarded`.",
		"terms":            "The rest of the headline, including any exception to the level.",
		"can_run_twice_if": "The cases in which an operation can run twice.",
		"may_never_run_if": "The cases in which it may never run.",
		"replays_go_to":    "Who can receive its response.",
		"shares_keys_with": "The names of the routes with the same keys.",
	}},
}

type jsonField struct{ name, kind string }

// fields returns the fields that the commands fill in, with their JSON types.
func (o jsonObject) fields() (fields []jsonField) {
	kinds := map[reflect.Kind]string{
		reflect.String: "string", reflect.Bool: "boolean", reflect.Int: "number", reflect.Float64: "number", reflect.Slice: "array",
	}
	for _, f := range reflect.VisibleFields(reflect.TypeOf(o.value)) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name == "" || name == "-" || o.descriptions[name] == "-" {
			continue
		}
		kind := kinds[f.Type.Kind()]
		if f.Type == reflect.TypeFor[time.Time]() {
			kind = "time"
		}
		if strings.Contains(options, "omit") {
			kind += ", optional"
		}
		fields = append(fields, jsonField{name, kind})
	}
	return fields
}

// writeJSONReference writes the section on --json output.
func writeJSONReference(t *testing.T, b *strings.Builder) {
	b.WriteString("\n## JSON output\n\nThese fields of `--json` are [stable](../operations/upgrades.md#compatibility), although text for people may change. The output of `explain --json` is provisional.\n" +
		"An optional field is left out if it is empty, zero, or false. A time is an RFC 3339 string.\n")
	for _, o := range jsonObjects {
		fmt.Fprintf(b, "\n### %s\n\n%s\n\n| Field | Type | Description |\n| --- | --- | --- |\n", o.name, o.introduction)
		for _, f := range o.fields() {
			if o.descriptions[f.name] == "" {
				t.Errorf("the JSON field %s of %s is undocumented; describe it in jsonObjects", f.name, o.name)
			}
			fmt.Fprintf(b, "| `%s` | %s | %s |\n", f.name, f.kind, o.descriptions[f.name])
		}
	}
}
