// Package changelog helps tests check that CHANGELOG.md lists the settings in which this version
// differs from the previous one. It reads a copy of that version's schema, so it needs neither a
// binary nor the git history.
package changelog

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

// PreviousVersion is the last minor release.
const PreviousVersion = "0.9.0"

const rollbackHeading = "### Rolling back to " + PreviousVersion

//go:embed testdata/previous-schema.json
var previousSchema []byte

// CheckRollbackTable checks that the rollback table in CHANGELOG.md lists exactly the items in
// want, which only this version accepts. It compares either the table's combinations or its single
// settings and values.
func CheckRollbackTable(t *testing.T, want []string, combinations bool) {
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

// section returns the text under a heading of CHANGELOG.md, for all versions after the old one.
func section(t *testing.T, heading string) string {
	t.Helper()
	root, err := testenv.Repository()
	if err != nil {
		t.Fatal(err)
	}
	changelog, err := os.ReadFile(filepath.Join(root, "CHANGELOG.md"))
	if err != nil {
		t.Fatal(err)
	}
	newer, _, found := strings.Cut(string(changelog), "\n## "+PreviousVersion+" ")
	if !found {
		t.Fatalf("CHANGELOG.md has no heading for %s", PreviousVersion)
	}
	var text string
	for _, rest := range strings.Split(newer, "\n"+heading+"\n")[1:] {
		body, _, _ := strings.Cut(rest, "\n##")
		text += body
	}
	return text
}

// listedSettings returns the comma-separated items in the first column of the rollback table.
func listedSettings(t *testing.T) map[string]bool {
	t.Helper()
	table := section(t, rollbackHeading)
	listed := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| (`.*?) \\|").FindAllStringSubmatch(table, -1) {
		for item := range strings.SplitSeq(strings.ReplaceAll(row[1], "`", ""), ", ") {
			listed[item] = true
		}
	}
	return listed
}

// A Schema is the part of a JSON Schema that names settings and their values.
type Schema struct {
	Type       string
	Default    any
	Enum       []any
	AnyOf      []*Schema
	Items      *Schema
	Properties map[string]*Schema
}

// Values returns the values of an enum or a boolean.
func (s *Schema) Values() (values []string) {
	if s.Type == "boolean" {
		values = []string{"true", "false"}
	}
	for _, v := range s.Enum {
		values = append(values, fmt.Sprint(v))
	}
	for _, alternative := range s.AnyOf {
		values = append(values, alternative.Values()...)
	}
	return values
}

// PreviousSchema returns the configuration schema of PreviousVersion.
func PreviousSchema(t *testing.T) *Schema {
	t.Helper()
	return ParseSchema(t, previousSchema)
}

// ParseSchema decodes a JSON Schema, and fails the test if it is invalid.
func ParseSchema(t *testing.T, text []byte) (s *Schema) {
	t.Helper()
	if err := json.Unmarshal(text, &s); err != nil {
		t.Fatal(err)
	}
	return s
}
