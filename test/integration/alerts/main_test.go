// Package alerts tests the shipped Prometheus alerts: when they begin and end, and whether their
// commands and their runbook are right. Run the tests with "make test SUITE=alerts".
package alerts

import (
	"os"
	"testing"

	"github.com/goccy/go-yaml"

	"idemproxy/test/e2e/harness"
)

const (
	root      = "../../../"
	rulesFile = root + "deploy/prometheus/rules.yaml"
)

func TestMain(m *testing.M) { harness.Main(m) }

// A rule is one alert of rulesFile.
type rule struct {
	Alert       string
	Labels      struct{ Severity string }
	Annotations map[string]string
}

func (r rule) isCritical() bool { return r.Labels.Severity == "critical" }

// readRules returns the shipped alerts by name.
func readRules(t *testing.T) map[string]rule {
	t.Helper()
	var file struct{ Groups []struct{ Rules []rule } }
	if err := yaml.Unmarshal([]byte(read(t, rulesFile)), &file); err != nil {
		t.Fatal(err)
	}
	rules := make(map[string]rule)
	for _, group := range file.Groups {
		for _, r := range group.Rules {
			rules[r.Alert] = r
		}
	}
	return rules
}

func read(t *testing.T, file string) string {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}
