package main

import (
	"fmt"
	"runtime"
	"strings"
)

// A table holds the rows of a Markdown table.
type table [][]string

func (t *table) add(cells ...string) { *t = append(*t, cells) }

// format renders the table with the given column headings. A table without rows is empty.
func (t *table) format(headings ...string) string {
	if len(*t) == 0 {
		return ""
	}
	var text strings.Builder
	text.WriteString("| " + strings.Join(headings, " | ") + " |\n" + strings.Repeat("| --- ", len(headings)) + "|\n")
	for _, row := range *t {
		text.WriteString("| " + strings.Join(row, " | ") + " |\n")
	}
	return text.String()
}

// throughputTable lists the results for initial requests, except with remote stores.
func (b *bench) throughputTable() (string, error) {
	var t table
	for _, s := range b.subjects {
		if s.remote {
			continue
		}
		peak, err := s.proxy.Memory("VmHWM")
		if err != nil {
			return "", err
		}
		t.add(append(b.cells(s, &s.first), fmt.Sprintf("%.0f MiB", peak))...)
	}
	return t.format("Proxy", "Requests/s", "p99 latency", "Proxy CPU per request", "Store CPU per request", "Peak memory"), nil
}

func (b *bench) retryTable() string {
	var t table
	for _, s := range b.subjects {
		if len(s.retry.rate) > 0 {
			t.add(b.cells(s, &s.retry)...)
		}
	}
	return t.format("Proxy", "Replays/s", "p99 latency", "Proxy CPU per replay", "Store CPU per replay")
}

// cells formats the samples f of subject s. Numbers in parentheses are relative to the bare proxy.
func (b *bench) cells(s *subject, f *samples) []string {
	bare := &b.subjects[0].first
	return []string{
		s.title,
		fmt.Sprintf("%s (%.2f)", formatCount(median(f.rate)), throughputRatio(f, bare)),
		fmt.Sprintf("%s (%.2f)", formatDuration(f.percentile(99)), p99Ratio(f, bare)),
		fmt.Sprintf("%s (%.2f)", formatDuration(median(f.cpu)), cpuRatio(f, bare)),
		s.formatStoreCPU(f),
	}
}

func (s *subject) formatStoreCPU(f *samples) string {
	if len(s.servers) == 0 {
		return ""
	}
	return formatDuration(median(f.storeCPU))
}

func (b *bench) remoteTable() string {
	var t table
	for _, s := range b.subjects {
		if !s.remote {
			continue
		}
		floor, loaded := s.floor.percentile(50), s.first.percentile(50)
		t.add(s.title, formatDuration(floor), formatDuration(loaded), fmt.Sprintf("%.2f", loaded/floor),
			formatCount(median(s.first.rate)), formatDuration(median(s.first.cpu)), s.formatStoreCPU(&s.first),
			fmt.Sprintf("%.1f%% (%d of %d)", 100*float64(s.rejected)/float64(s.offered), s.rejected, s.offered))
	}
	return t.format("Proxy", fmt.Sprintf("Floor: p50 with %d clients", floorClients), fmt.Sprintf("p50 with %d clients", clients), "Ratio to floor",
		"Requests/s", "Proxy CPU per request", "Store CPU per request", fmt.Sprintf("Rejected with %d clients", overloadClients))
}

// addedLatency formats how much the subject adds to the pth percentile of direct requests.
func (b *bench) addedLatency(s *subject, p int) string {
	return fmt.Sprintf("%.2f ms", 1e3*(s.paced.percentile(p)-b.direct.paced.percentile(p)))
}

// summaryTable is the short table at the top of the page. The README has an excerpt of it.
func (b *bench) summaryTable() string {
	var t table
	for _, s := range b.detailed() {
		t.add(s.title, b.addedLatency(s, 50), b.addedLatency(s, 99))
	}
	if len(t) == 0 {
		return ""
	}
	return t.format("Proxy", "Added latency, p50", "Added latency, p99") +
		fmt.Sprintf("\nLatency is measured at %s requests/s, and the chart's rates with %d clients. "+
			"Clients, upstream, proxy, and store share %d CPUs.\nMeasured with idemproxy %s.\n",
			formatCount(pacedRate), clients, runtime.NumCPU(), b.version)
}

func (b *bench) latencyTable() string {
	var t table
	for _, s := range b.detailed() {
		t.add(s.title, b.addedLatency(s, 50), b.addedLatency(s, 99), formatDuration(median(s.paced.cpu)), s.formatStoreCPU(&s.paced))
	}
	if len(t) == 0 {
		return ""
	}
	return t.format("Proxy", "Added latency, p50", "Added latency, p99", "Proxy CPU per request", "Store CPU per request") +
		fmt.Sprintf("\nAt %s requests/s, calling the upstream directly takes %s (p50) and %s (p99).\n",
			formatCount(pacedRate), formatDuration(b.direct.paced.percentile(50)), formatDuration(b.direct.paced.percentile(99)))
}

func (b *bench) storageTable() string {
	var t table
	for _, s := range b.subjects {
		if s.footprints == nil {
			continue
		}
		store := s.size.title
		if s.current != nil {
			store = s.title
		}
		for _, r := range responses {
			if f, ok := s.footprints[r]; ok {
				t.add(store, r.title, formatCount(float64(f.body)), formatCount(f.bytesPerKey), formatCount(float64(f.keys)))
				store = ""
			}
		}
	}
	return t.format("Store", "Response", "Body bytes", "Bytes per key", "Keys measured")
}
