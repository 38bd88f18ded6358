package alerts

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"
)

const runbookFile = root + "docs/operations/troubleshooting.md"

// sections returns the text under each heading of a Markdown page, by the heading's anchor.
func sections(page string) map[string]string {
	all := make(map[string]string)
	for _, section := range regexp.MustCompile(`(?m)^#+ `).Split(page, -1) {
		heading, text, _ := strings.Cut(section, "\n")
		all[strings.NewReplacer(" ", "-", "'", "").Replace(strings.ToLower(heading))] = text
	}
	return all
}

func TestRunbookLinksLeadToTheirAlerts(t *testing.T) {
	runbook := sections(read(t, runbookFile))
	for alert, r := range readRules(t) {
		link := r.Annotations["runbook"] + r.Annotations["runbook_url"]
		if _, anchor, _ := strings.Cut(link, "#"); !strings.Contains(runbook[anchor], "`"+alert+"`") {
			t.Errorf("%s does not mention %s", link, alert)
		}
	}
}

// The runbook's table must give the times that TestIncidents enforces, rounded up to a minute.
func TestRunbookTimes(t *testing.T) {
	table := sections(read(t, runbookFile))["when-alerts-begin-and-end"]
	rules := readRules(t)
	for _, in := range incidents {
		for alert, want := range in.want {
			if !rules[alert].isCritical() {
				continue
			}
			begins, ends := max(1, want.begins/time.Minute), max(1, want.ends/time.Minute)
			row := fmt.Sprintf("%#q[^|]*\\|[^|]* %d minute[^|]*\\| %d minute", alert, begins, ends)
			if !regexp.MustCompile(row).MatchString(table) {
				t.Errorf("the runbook does not say that %s begins within %dm and ends within %dm", alert, begins, ends)
			}
		}
	}
}

// The chart's own tests also check its copy, but they don't run before every merge.
func TestChartHasTheSameRules(t *testing.T) {
	if read(t, root+"deploy/helm/idemproxy/files/rules.yaml") != read(t, rulesFile) {
		t.Error("the chart's rules.yaml is out of date; run make generate")
	}
}
