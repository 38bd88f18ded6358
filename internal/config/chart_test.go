package config

import (
	"bytes"
	"encoding/json"
	"os"
	"testing"
)

// TestChartSchema checks that the chart's schema embeds the current configuration schema, so that
// Helm reports errors in `config` at install time.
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
