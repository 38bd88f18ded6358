package main

import (
	"fmt"
	"slices"
	"time"
)

// A feature is two rows of the table, one for each size.
type feature struct {
	name     string // for the -only flag
	title    string
	size     int    // the smaller size; the other is ten times as large
	unit     string // what the size counts, such as "routes"
	baseline string // describes what the cost is compared with

	// measure returns the costs at the given size. It fails if the feature gives a wrong result.
	measure func(l *lab, size int) (result, error)
}

// features returns all features, in the order of the table.
func features() []feature {
	return slices.Concat(
		floorFeatures(),
		requestFeatures(),
		streamFeatures(),
		tokenFeatures(),
		reloadFeatures(),
		routeFeatures(),
		keyFeatures(),
	)
}

// A result holds the cost of a feature and that of its baseline, in the same unit.
type result struct {
	cost, baseline float64
	format         func(float64) string
}

func (r result) ratio() float64 { return r.cost / r.baseline }

// cpuResult returns a result that compares CPU times.
func cpuResult(cost, baseline time.Duration) result {
	return result{cost.Seconds(), baseline.Seconds(), formatSeconds}
}

// bytesResult returns a result that compares numbers of bytes.
func bytesResult(cost, baseline float64) result { return result{cost, baseline, formatBytes} }

const tableHeader = "| Feature | Size | Cost | Baseline | Baseline cost | Ratio |\n| --- | --- | --- | --- | --- | --- |\n"

func tableRow(f feature, size int, r result) string {
	return fmt.Sprintf("| %s | %d %s | %s | %s | %s | %s |\n",
		f.title, size, f.unit, r.format(r.cost), f.baseline, r.format(r.baseline), formatRatio(r.ratio()))
}

func formatRatio(ratio float64) string {
	if ratio < 1 {
		return fmt.Sprintf("%.2f", ratio)
	}
	return fmt.Sprintf("%.1f", ratio)
}

func formatSeconds(s float64) string {
	switch {
	case s < 0.001:
		return fmt.Sprintf("%.0f µs", s*1e6)
	case s < 1:
		return fmt.Sprintf("%.1f ms", s*1e3)
	default:
		return fmt.Sprintf("%.2f s", s)
	}
}

func formatBytes(n float64) string {
	if n < 1<<20 {
		return fmt.Sprintf("%.1f KiB", n/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", n/(1<<20))
}
