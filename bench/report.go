package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"time"

	"idemproxy/test/testenv"
)

// Files that -write changes, from the root of the repository.
const (
	page   = "docs/performance.md"
	plot   = "docs/performance.svg"
	readme = "README.md"
)

// In page and readme it changes only what stands between these lines.
const (
	begin = "<!-- make bench writes what follows -->\n"
	end   = "<!-- until here -->\n"
)

const header = `| | requests/s | 99th percentile | CPU per request | retries/s | 99th percentile | CPU per retry | peak memory |
| --- | --- | --- | --- | --- | --- | --- | --- |
`

// report prints the figures, and writes the files if it should.
func (b *bench) report() error {
	var table, five strings.Builder
	for _, s := range b.subjects {
		peak, err := s.proxy.memory("VmHWM")
		if err != nil {
			return err
		}
		bare, retries := &b.subjects[0].first, " | | |"
		if s.path == guarded {
			retries = s.retry.cells(bare)
		}
		row := fmt.Sprintf("| %s |%s%s %.0f MiB |\n", s.title, s.first.cells(bare), retries, peak)
		table.WriteString(row)
		if s.ours() && s.live == 0 {
			five.WriteString(row)
		}
	}
	text := "Where idemproxy loses:\n\n" + b.losses() + "\n" + header + table.String() + "\n" + b.conditions()
	fmt.Print("\n" + text + b.trial())
	if !b.write {
		return nil
	}
	return errors.Join(replace(page, text+b.trial()), replace(readme, header+five.String()+b.trial()), os.WriteFile(plot, draw(b.subjects), 0o644))
}

// cells of the table; in brackets stand ratios to the bare proxy.
func (f *figures) cells(bare *figures) string {
	return fmt.Sprintf(" %s (%.2f) | %s (%.2f) | %s (%.2f) |", count(median(f.rate)), rates(f, bare),
		duration(f.p99()), tails(f, bare), duration(median(f.processor)), processors(f, bare))
}

// losses says where idemproxy is worse than others, by more than the twentieth that chance may be.
func (b *bench) losses() string {
	type entry struct {
		title string
		*figures
	}
	var ours, others []entry
	var unguarded *figures
	for _, s := range b.subjects {
		title := strings.TrimPrefix(s.title, "idemproxy, ")
		switch {
		case !s.ours():
			others = append(others, entry{title, &s.first})
		case s.path == guarded:
			ours = append(ours, entry{title, &s.first}, entry{"retries with " + title, &s.retry})
		default:
			ours, unguarded = append(ours, entry{title, &s.first}), &s.first
		}
	}
	var text strings.Builder
	tell := func(what string, all []entry, to *figures, ratio func(f, to *figures) float64, worse func(float64) bool) {
		var who []string
		for _, e := range all {
			if r := ratio(e.figures, to); worse(r) {
				who = append(who, fmt.Sprintf("%s (× %.2f)", e.title, r))
			}
		}
		if len(who) > 0 {
			fmt.Fprintf(&text, "- **%s**: %s.\n", what, strings.Join(who, ", "))
		}
	}
	less := func(r float64) bool { return r < 0.95 }
	more := func(r float64) bool { return r > 1.05 }
	bare := &b.subjects[0].first
	tell("Fewer requests per second than the bare proxy", ours, bare, rates, less)
	tell("More CPU per request than the bare proxy", ours, bare, processors, more)
	tell("A longer 99th percentile than the bare proxy", ours, bare, tails, more)
	if unguarded != nil {
		tell("More requests per second than idemproxy, where it guards nothing", others, unguarded, rates, more)
	}
	return text.String()
}

// conditions says where and when the figures were taken, and what is wrong with them.
func (b *bench) conditions() string {
	text := fmt.Sprintf("%s, %s with %d processors, %d rounds of %v. %s", time.Now().Format(time.DateOnly), runtime.GOOS, runtime.NumCPU(), b.rounds, b.time, runtime.Version())
	for _, command := range []string{"nginx -v", "haproxy -v", "caddy version", "redis-server --version", "postgres --version"} {
		program, argument, _ := strings.Cut(command, " ")
		if path, err := testenv.FindProgram(program); err == nil {
			out, _ := exec.Command(path, argument).CombinedOutput()
			text += fmt.Sprintf(", %s %s", program, regexp.MustCompile(`\d+(\.\d+)+`).Find(out))
		}
	}
	text += ".\n"
	for _, s := range b.subjects {
		if s.name == "memory" {
			text += fmt.Sprintf("idemproxy gave its first response %d ms after its start, and then took %.0f MiB.\n", s.proxy.ready.Milliseconds(), s.idle)
		}
	}
	if len(b.missing) > 0 {
		text += fmt.Sprintf("\n**Left out**, since this machine has no such program: %s.\n", strings.Join(b.missing, ", "))
	}
	return text
}

// trial marks figures that are not to stay.
func (b *bench) trial() string {
	if b.rounds == fullRounds && b.time == time.Second && b.records == million && b.busy < 0.2 {
		return ""
	}
	return fmt.Sprintf("\n**A trial: these figures will be written anew**, by `make bench` on a quiet machine. Others used %.0f %% of this one.\n", b.busy*100)
}

// replace writes what stands between begin and end in a file.
func replace(file, text string) error {
	before, after, err := around(file)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(before+begin+"\n"+text+"\n"+end+after), 0o644)
}

// around returns what stands before begin and after end.
func around(file string) (before, after string, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", "", fmt.Errorf("%w: run this in the repository's folder", err)
	}
	before, rest, found1 := strings.Cut(string(text), begin)
	_, after, found2 := strings.Cut(rest, end)
	if !found1 || !found2 {
		return "", "", fmt.Errorf("%s lacks the lines %q and %q: put them where the figures belong", file, begin, end)
	}
	return before, after, nil
}
