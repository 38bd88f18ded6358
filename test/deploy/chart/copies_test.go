package chart

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
)

func read(t *testing.T, name string) []byte {
	t.Helper()
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// checkGolden compares the named file with want.
func checkGolden(t *testing.T, name string, want []byte) {
	t.Helper()
	if !bytes.Equal(read(t, name), want) {
		t.Errorf("%s is out of date; run make generate", name)
	}
}

// TestCopies checks that the files copied into the chart are up to date. The chart needs copies
// because Helm can't read files outside the chart's directory.
func TestCopies(t *testing.T) {
	checkGolden(t, chartDir+"/files/rules.yaml", read(t, root+"/deploy/prometheus/rules.yaml"))
	checkGolden(t, chartDir+"/files/dashboard.json", read(t, root+"/deploy/grafana/idemproxy.json"))
}

// TestReadme checks that the README matches the output of helm-docs.
func TestReadme(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "idemproxy"), os.DirFS(chartDir)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "tool", "helm-docs", "--chart-search-root", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	checkGolden(t, chartDir+"/README.md", read(t, filepath.Join(dir, "idemproxy/README.md")))
}

func TestEveryValueIsDescribed(t *testing.T) {
	if bytes.Contains(read(t, chartDir+"/README.md"), []byte("|  |")) {
		t.Error("a value has no description in values.yaml")
	}
}

// TestRunbooks checks that each alert links to metrics.rules.runbookURL.
func TestRunbooks(t *testing.T) {
	alerts := 0
	for _, o := range render(t, "testdata/every-option.yaml") {
		if rules, ok := o.typed.(*monitoring.PrometheusRule); ok {
			for _, r := range rules.Spec.Groups[0].Rules {
				alerts++
				if url := r.Annotations["runbook_url"]; !strings.HasPrefix(url, "https://wiki.example.com/operations#") {
					t.Errorf("%s links to %q", r.Alert, url)
				}
			}
		}
	}
	if alerts == 0 {
		t.Error("there are no alerts")
	}
}
