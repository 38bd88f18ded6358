package alerts

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

// A firing summarizes the evaluations at which an alert was firing.
type firing struct {
	first, last time.Duration
	count       int
}

func (f firing) wasInterrupted(interval time.Duration) bool {
	return time.Duration(f.count-1)*interval != f.last-f.first
}

// evaluate runs the shipped rules over the scenarios, and returns each scenario's alerts by name.
// The scenarios are separate jobs of one Prometheus, which is much faster than a test for each.
// They must have the same interval.
func evaluate(t *testing.T, all []scenario) []map[string]firing {
	t.Helper()
	interval := all[0].interval
	var input []series
	var queries []string
	alerts := make([]map[string]firing, len(all))
	for job, s := range all {
		input = append(input, s.input(strconv.Itoa(job))...)
		queries = append(queries, firingQuery(job, interval)) // one for all jobs would exceed promtool's limit on samples
		alerts[job] = make(map[string]firing)
	}
	out := query(t, interval, input, queries)

	samples := regexp.MustCompile(`\{alertname="(\w+)", job="(\d+)", of="(\w+)"\} ([\d.E+]+)`).FindAllStringSubmatch(out, -1)
	if len(samples) == 0 {
		t.Fatalf("promtool reported no alerts:\n%s", out)
	}
	for _, sample := range samples {
		job, _ := strconv.Atoi(sample[2])
		value, _ := strconv.ParseFloat(sample[4], 64)
		f := alerts[job][sample[1]]
		switch sample[3] {
		case "min":
			f.first = time.Duration(value) * time.Second
		case "max":
			f.last = time.Duration(value) * time.Second
		case "count":
			f.count = int(value)
		}
		alerts[job][sample[1]] = f
	}
	return alerts
}

// firingQuery selects the minimum, maximum, and count of the times at which each alert was firing.
func firingQuery(job int, interval time.Duration) string {
	times := fmt.Sprintf(`(time() * group by (alertname, job) (ALERTS{alertstate="firing",job="%d"}))[%v:%v]`, job, horizon, interval)
	var parts []string
	for _, f := range []string{"min", "max", "count"} {
		parts = append(parts, fmt.Sprintf(`label_replace(%s_over_time(%s), "of", %q, "", "")`, f, times, f))
	}
	return strings.Join(parts, " or ")
}

// query returns promtool's output for the queries at the horizon. promtool prints a result only if
// it is unexpected, so the test file that query writes expects no samples.
func query(t *testing.T, interval time.Duration, input []series, queries []string) string {
	t.Helper()
	var tests []harness.Object
	for _, q := range queries {
		tests = append(tests, harness.Object{"expr": q, "eval_time": horizon.String()})
	}
	rules, err := filepath.Abs(rulesFile)
	if err != nil {
		t.Fatal(err)
	}
	content, err := json.Marshal(harness.Object{
		"rule_files":          []string{rules},
		"evaluation_interval": interval.String(),
		"tests": []harness.Object{{
			"interval":         lag.String(),
			"input_series":     input,
			"promql_expr_test": tests,
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yaml")
	harness.WriteFile(t, file, string(content))

	out, err := exec.CommandContext(t.Context(), testenv.RequireProgram(t, "promtool"), "test", "rules", file).CombinedOutput()
	if !strings.Contains(string(out), "got:") || strings.Contains(string(out), "err:") {
		t.Fatalf("promtool failed: %v\n%s", err, out)
	}
	return string(out)
}
