package metrics_test

import (
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

const (
	rulesFile     = "../../deploy/prometheus/rules.yaml"
	dashboardFile = "../../deploy/grafana/idemproxy.json"
)

// An alert is one rule of deploy/prometheus/rules.yaml.
type alert struct {
	Alert       string            `yaml:"alert"`
	Expr        string            `yaml:"expr"`
	For         string            `yaml:"for"`
	KeepFiring  string            `yaml:"keep_firing_for"`
	Labels      map[string]string `yaml:"labels"`
	Annotations map[string]string `yaml:"annotations"`
}

func alerts(t *testing.T) []alert {
	t.Helper()
	var file struct {
		Groups []struct {
			Name  string  `yaml:"name"`
			Rules []alert `yaml:"rules"`
		} `yaml:"groups"`
	}
	if err := yaml.UnmarshalWithOptions([]byte(read(t, rulesFile)), &file, yaml.Strict()); err != nil {
		t.Fatal(err)
	}
	var all []alert
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	return all
}

func read(t *testing.T, file string) string {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// TestAlertsHaveRunbooks checks that every alert describes its impact, suggests a first step, and
// links to an existing heading in docs/operations/troubleshooting.md. Whether the alerts fire is
// tested by deploy/prometheus/rules_test.yaml (run "make lint").
func TestAlertsHaveRunbooks(t *testing.T) {
	page := read(t, "../../docs/operations/troubleshooting.md")
	anchors := headingAnchors(page)
	tests := read(t, "../../deploy/prometheus/rules_test.yaml")
	names := make(map[string]bool)
	for _, a := range alerts(t) {
		if names[a.Alert] || !strings.HasPrefix(a.Alert, "Idemproxy") {
			t.Errorf("alert %q is a duplicate or lacks the Idemproxy prefix", a.Alert)
		}
		names[a.Alert] = true
		if s := a.Labels["severity"]; s != "warning" && s != "critical" {
			t.Errorf("%s: got severity %q, want warning or critical", a.Alert, s)
		}
		if a.For == "" || a.Annotations["summary"] == "" || !regexp.MustCompile(`(?i)clients.* First `).MatchString(a.Annotations["description"]) {
			t.Errorf("%s needs a for duration, a summary, and a description with the client impact and a first step", a.Alert)
		}
		runbook := a.Annotations["runbook"] + a.Annotations["runbook_url"] // a URL once the project has an address
		if _, anchor, _ := strings.Cut(runbook, "docs/operations/troubleshooting.md#"); !anchors[anchor] {
			t.Errorf("%s: docs/operations/troubleshooting.md has no heading for %q", a.Alert, runbook)
		}
		if !strings.Contains(page, "`"+a.Alert+"`") {
			t.Errorf("docs/operations/troubleshooting.md lacks %s", a.Alert)
		}
		if !strings.Contains(tests, a.Alert) {
			t.Errorf("%s is not tested in rules_test.yaml", a.Alert)
		}
	}
	if len(names) < 10 || len(names) > 20 {
		t.Errorf("got %d alerts, want 10 to 20; merge alerts that lead to the same action", len(names))
	}
}

func TestAlertsKeepServicesApart(t *testing.T) {
	grouping := regexp.MustCompile(`\b(?:by|on) \(([^)]*)\)`)
	for _, a := range alerts(t) {
		for _, m := range grouping.FindAllStringSubmatch(a.Expr, -1) {
			if !strings.HasPrefix(m[1], "namespace, job") {
				t.Errorf("%s: got %q, want namespace and job as the first labels", a.Alert, m[0])
			}
		}
	}
}

// headingAnchors returns the GitHub-style anchors of the headings in a Markdown page.
func headingAnchors(page string) map[string]bool {
	found := make(map[string]bool)
	dropped := regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(page, -1) {
		found[strings.ReplaceAll(dropped.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-")] = true
	}
	return found
}

// A panel holds the fields of a Grafana panel that the tests check.
type panel struct {
	ID      int    `json:"id"`
	Type    string `json:"type"`
	Title   string `json:"title"`
	GridPos struct{ H, W, X, Y int }
	Targets []struct {
		Expr       string            `json:"expr"`
		Legend     string            `json:"legendFormat"`
		Datasource map[string]string `json:"datasource"`
	} `json:"targets"`
}

// TestDashboard checks that the Grafana dashboard is well formed and shows every metric. It also
// keeps a copy of the queries in testdata so that "make lint" can parse them with promtool.
func TestDashboard(t *testing.T) {
	var board struct {
		UID        string
		Panels     []panel
		Templating struct{ List []struct{ Name, Type string } }
	}
	text := read(t, dashboardFile)
	if err := json.Unmarshal([]byte(text), &board); err != nil {
		t.Fatal(err)
	}
	ids, titles, queries := make(map[int]bool), make(map[string]bool), "groups:\n- name: the queries of deploy/grafana/idemproxy.json\n  rules:\n"
	aggregation := regexp.MustCompile(`\b(sum|min|max|count)\b`)
	for _, p := range board.Panels {
		if ids[p.ID] || titles[p.Title] || p.ID == 0 || p.Title == "" {
			t.Errorf("panel %d %q has a missing or duplicate ID or title", p.ID, p.Title)
		}
		ids[p.ID], titles[p.Title] = true, true
		if p.GridPos.X+p.GridPos.W > 24 || p.GridPos.H == 0 {
			t.Errorf("panel %q is outside the grid: %+v", p.Title, p.GridPos)
		}
		if (p.Type == "row") != (len(p.Targets) == 0) {
			t.Errorf("panel %q of type %s has %d queries", p.Title, p.Type, len(p.Targets))
		}
		for i, target := range p.Targets {
			if target.Datasource["uid"] != "${datasource}" {
				t.Errorf("panel %q uses data source %v, want ${datasource}", p.Title, target.Datasource)
			}
			if strings.Count(target.Expr, "{") != strings.Count(target.Expr, `{namespace=~"$namespace",job=~"$job"`) {
				t.Errorf("panel %q ignores the namespace or job filter: %s", p.Title, target.Expr)
			}
			if !strings.Contains(target.Expr, "idemproxy_") {
				t.Errorf("panel %q includes other services when the job is All: %s", p.Title, target.Expr)
			}
			if !aggregation.MatchString(target.Expr) || strings.Contains(target.Legend, "{{instance}}") {
				t.Errorf("panel %q draws a line for each instance, which is unreadable with 100 pods: %s", p.Title, target.Expr)
			}
			queries += fmt.Sprintf("  - record: panel_%d_%d\n    expr: %s\n", p.ID, i, quote(t, substituteVariables(target.Expr)))
		}
	}
	for name := range registered(t) {
		if !strings.Contains(text, "idemproxy_"+name) {
			t.Errorf("the dashboard does not show idemproxy_%s", name)
		}
	}
	if board.UID == "" || len(board.Templating.List) == 0 || board.Templating.List[0].Type != "datasource" {
		t.Errorf("got UID %q and variables %+v, want a UID and the data source as the first variable", board.UID, board.Templating.List)
	}
	golden(t, "testdata/dashboard_queries.yaml", queries)
}

// The first row shows the two metrics that the README says to alert on.
func TestDashboardFirstRow(t *testing.T) {
	var board struct{ Panels []panel }
	if err := json.Unmarshal([]byte(read(t, dashboardFile)), &board); err != nil {
		t.Fatal(err)
	}
	var queries []string
	for _, p := range board.Panels {
		if p.GridPos.Y == 1 {
			queries = append(queries, p.Targets[0].Expr)
		}
	}
	for _, name := range []string{"idemproxy_unresolved_keys", "idemproxy_unresolved_errors", "idemproxy_store_data_loss_unacknowledged"} {
		if !strings.Contains(strings.Join(queries, " "), name) {
			t.Errorf("the first row does not show %s", name)
		}
	}
}

// substituteVariables replaces Grafana variables in query with sample values.
func substituteVariables(query string) string {
	return strings.NewReplacer("$__rate_interval", "5m", "$namespace", ".*", "$job", ".*", "$route", ".*").Replace(query)
}

func quote(t *testing.T, s string) string {
	t.Helper()
	quoted, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	return string(quoted)
}

// TestQueriesUseExistingMetrics checks that the alerts and the dashboard refer only to existing
// metrics, labels, and label values.
func TestQueriesUseExistingMetrics(t *testing.T) {
	texts := []string{read(t, "testdata/dashboard_queries.yaml"), read(t, "../../deploy/prometheus/rules_test.yaml")}
	for _, a := range alerts(t) {
		texts = append(texts, a.Expr)
	}
	known := knownSeries(t)
	named := regexp.MustCompile(`\b(idemproxy_\w+?)(_bucket|_count|_sum)?\b(?:\\?\{([^}]*)\})?`)
	matcher := regexp.MustCompile(`(\w+)(=~|!=|=)\\?"([^"\\]*)`)
	for _, text := range texts {
		for _, m := range named.FindAllStringSubmatch(text, -1) {
			values, ok := known[m[1]]
			if !ok {
				t.Errorf("unknown metric %s (%.80s)", m[1], m[0])
				continue
			}
			for _, l := range matcher.FindAllStringSubmatch(m[3], -1) {
				if l[1] == "namespace" || l[1] == "job" || l[1] == "instance" || l[1] == "le" {
					continue
				}
				if values[l[1]] == nil {
					t.Errorf("%s has no label %s", m[1], l[1])
				}
				for v := range strings.SplitSeq(l[3], "|") {
					if l[1] != "route" && !values[l[1]][v] {
						t.Errorf("%s: label %s has no value %q", m[1], l[1], v)
					}
				}
			}
		}
	}
}

// knownSeries returns the sets of label values, keyed by metric name and then by label name.
func knownSeries(t *testing.T) map[string]map[string]map[string]bool {
	t.Helper()
	known := make(map[string]map[string]map[string]bool)
	for name, family := range registered(t) {
		known["idemproxy_"+name] = labelValues(family)
	}
	return known
}
