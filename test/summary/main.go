// Summary converts the output of go test -json back to the usual format: one line per
// package, plus the output of failed tests. It then reports how many tests were skipped,
// and why. The exit status doesn't reflect test failures.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// skipReason matches a t.Skip message, or the skip command in a testscript log.
var skipReason = regexp.MustCompile(`(?m)^\s+(?:\S+\.go:\d+: (.+)|> .*\bskip '(.+)')$`)

// An event is one line of "go test -json" output; see "go doc test2json".
type event struct{ Action, Package, Test, Output string }

func main() { summarize(os.Stdout, os.Stdin) }

func summarize(w io.Writer, r io.Reader) {
	// output holds the output lines, keyed by package and then by test name. Package-level output
	// has an empty test name.
	output := map[string]map[string][]string{}
	skipped, total := map[string]int{}, 0
	for in := bufio.NewReader(r); ; {
		line, err := in.ReadBytes('\n')
		if err != nil {
			break
		}
		var e event
		if json.Unmarshal(line, &e) != nil {
			e = event{Action: "build-output", Output: string(line)}
		}
		tests := output[e.Package]
		switch {
		case e.Action == "build-output":
			fmt.Fprint(w, e.Output)
		case e.Action == "start":
			output[e.Package] = map[string][]string{}
		case e.Action == "output" && tests != nil && !strings.HasPrefix(e.Output, "=== "):
			tests[e.Test] = append(tests[e.Test], e.Output)
		case e.Action != "pass" && e.Action != "skip" && e.Action != "fail":
		case e.Test == "":
			printPackage(w, tests, e.Action == "fail")
		case e.Action == "skip":
			skipped[reason(tests[e.Test])]++
			total++
			delete(tests, e.Test)
		case e.Action == "pass":
			delete(tests, e.Test)
		}
	}
	if total > 0 {
		fmt.Fprintf(w, "\nSkipped tests: %d\n", total)
	}
	for _, why := range slices.Sorted(maps.Keys(skipped)) {
		fmt.Fprintf(w, "%5d  %s\n", skipped[why], why)
	}
}

// printPackage prints a package's result line. If the package failed, it first prints the
// output of the package and of the tests that failed or never finished.
func printPackage(w io.Writer, tests map[string][]string, failed bool) {
	lines := tests[""]
	if failed {
		for _, name := range slices.Sorted(maps.Keys(tests))[min(1, len(lines)):] {
			fmt.Fprint(w, strings.Join(tests[name], ""))
		}
	} else {
		lines = lines[max(0, len(lines)-1):]
	}
	fmt.Fprint(w, strings.Join(lines, ""))
}

func reason(output []string) string {
	matches := skipReason.FindAllStringSubmatch(strings.Join(output, ""), -1)
	if matches == nil {
		return "no reason given"
	}
	last := matches[len(matches)-1]
	return last[1] + last[2]
}
