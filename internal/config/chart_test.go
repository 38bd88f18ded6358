package config

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
)

// TestChartSchema checks that the chart's schema embeds the current configuration schema, so that Helm
// reports errors in `config` at install time.
func TestChartSchema(t *testing.T) {
	const file = "../../deploy/helm/idemproxy/values.schema.json"
	old, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var values map[string]any
	if err := json.Unmarshal(old, &values); err != nil {
		t.Fatal(err)
	}
	own := toJSONValue(t, newSchema(t)).(map[string]any)
	delete(own, "$schema")
	delete(own, "title")
	for path := range renamedSettings { // the chart's own error names the successor
		sections := []string{"properties.defaults", "properties.routes.items"}
		if section, name, nested := strings.Cut(path, "."); nested {
			sections, path = []string{"properties." + section}, name
		}
		for _, section := range sections {
			at := own
			for key := range strings.SplitSeq(section+".properties", ".") {
				at = at[key].(map[string]any)
			}
			at[path] = map[string]any{"deprecated": true}
		}
	}
	values["properties"].(map[string]any)["config"] = own

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", " ")
	if err := encoder.Encode(values); err != nil {
		t.Fatal(err)
	}
	golden(t, file, text.Bytes())
}
