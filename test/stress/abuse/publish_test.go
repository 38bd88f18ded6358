package abuse

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"idemproxy/test/e2e/harness"
	"idemproxy/test/support/testenv"
)

var write = flag.Bool("write", false, "write the results to test/stress/abuse/README.md and docs/reference/limits.md")

// versionLabel starts the sentence that names the version of published results.
const versionLabel = "Measured with idemproxy "

// sourceVersion is read once, so that a commit during the run doesn't change it.
var sourceVersion = sync.OnceValues(testenv.SourceVersion)

// A section is generated text in a Markdown file. Its last paragraph is one line that names the
// version, and is followed by the comment end.
type section struct{ file, end string }

// update replaces the file's lines with those that edit returns, if the test has passed with
// -write. The argument last is the index of the section's last line.
func (s section) update(t *testing.T, edit func(lines []string, last int, version string) []string) {
	t.Helper()
	if !*write || t.Failed() {
		return
	}
	version, err := sourceVersion()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(s.file)
	if err != nil {
		t.Fatal(err)
	}

	lines := strings.Split(string(text), "\n")
	last := s.lastLine(t, lines)
	if err := os.WriteFile(s.file, []byte(strings.Join(edit(lines, last, version), "\n")), 0o644); err != nil {
		t.Fatal(err)
	}
}

func (s section) lastLine(t *testing.T, lines []string) int {
	t.Helper()
	last := slices.Index(lines, s.end) - 2
	if last < 1 || !strings.Contains(lines[last], versionLabel) {
		t.Fatalf("%s lacks the line %s, or %q in the paragraph above it", s.file, s.end, versionLabel+"VERSION.")
	}
	return last
}

var capacityTable = section{"../../../docs/reference/limits.md", "<!-- end of the capacity results of the abuse suite -->"}

// writeRow adds or replaces the row that starts with description in the section's table.
func (s section) writeRow(t *testing.T, description, figures string) {
	t.Helper()
	s.update(t, func(lines []string, last int, version string) []string {
		lines[last] = versionLabel + version + "."
		start := "| " + description + " | "
		i := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, start) })
		if i < 0 {
			return slices.Insert(lines, last-1, start+figures+" |")
		}
		lines[i] = start + figures + " |"
		return lines
	})
}

// A summary is a section of one line, with the worst results of the scenarios that have passed.
type summary struct {
	section
	results map[string]result // by the scenario's description
}

var (
	attackSummary  = summary{section{"README.md", "<!-- end of the attack results of the abuse suite -->"}, map[string]result{}}
	healthySummary = summary{section{"README.md", "<!-- end of the legitimate load results of the abuse suite -->"}, map[string]result{}}
)

// add includes a scenario in the summary, and rewrites its line. A run of selected tests writes no
// summary, because it may have left out the worst scenario.
func (s summary) add(t *testing.T, description string, r result) {
	t.Helper()
	isSet := func(name string) bool { return flag.Lookup(name).Value.String() != "" }
	if t.Failed() || isSet("test.run") || isSet("test.skip") {
		return
	}

	s.results[description] = r
	s.update(t, func(lines []string, last int, version string) []string {
		lines[last] = s.line(version)
		return lines
	})
}

func (s summary) line(version string) string {
	peaks := map[int]int{} // by the size of the container
	lowest := 100.0
	for _, r := range s.results {
		peaks[r.container] = max(peaks[r.container], r.peak)
		lowest = min(lowest, r.success())
	}

	var highest []string
	for _, size := range slices.Sorted(maps.Keys(peaks)) {
		highest = append(highest, fmt.Sprintf("%d MiB in a container of %s", peaks[size]/harness.MiB, formatSize(size)))
	}
	return fmt.Sprintf("%d scenarios passed. The highest peak was %s. The lowest success rate of first attempts was %.1f%%. %s%s.",
		len(s.results), strings.Join(highest, ", and "), lowest, versionLabel, version)
}

func TestSummaryLine(t *testing.T) {
	s := summary{results: map[string]result{
		"large":  {container: largeContainer, peak: 800 * harness.MiB, attempts: 10},
		"peak":   {container: smallContainer, peak: 100 * harness.MiB, attempts: 1000, failed: 1},
		"failed": {container: smallContainer, peak: 20 * harness.MiB, attempts: 1000, failed: 14},
	}}
	want := "3 scenarios passed. The highest peak was 100 MiB in a container of 128 MiB, and 800 MiB in a container of 1 GiB. " +
		"The lowest success rate of first attempts was 98.6%. Measured with idemproxy 1.2.3."
	if got := s.line("1.2.3"); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestDocumentsHaveSections(t *testing.T) {
	for _, s := range []section{capacityTable, attackSummary.section, healthySummary.section} {
		text, err := os.ReadFile(s.file)
		if err != nil {
			t.Fatal(err)
		}
		s.lastLine(t, strings.Split(string(text), "\n"))
	}
}
