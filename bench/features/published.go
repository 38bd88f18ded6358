package main

import (
	_ "embed"
	"encoding/csv"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// ratiosFile holds the published ratios, which are the input of the regression check. Each row
// names its version, because a run with -only leaves the other rows unchanged.
const ratiosFile = "bench/features/ratios.csv"

//go:embed ratios.csv
var ratiosText string

// maxGrowth is the factor by which a ratio must exceed the published one to fail the run. Noise
// moves a ratio by about a third.
const maxGrowth = 2

// A measurement is the result of a feature at one size.
type measurement struct {
	feature feature
	size    int
	result  result
}

// rowKey returns the cells with which a row of ratiosFile starts. The ratio and the version follow.
func rowKey(f feature, size int) []string { return []string{f.name, strconv.Itoa(size), f.baseline} }

// publishedRow returns the row with the feature's size and baseline, or nil if there is none.
func publishedRow(f feature, size int) []string {
	// TestEveryRatioIsPublished fails if the file is malformed.
	rows, _ := csv.NewReader(strings.NewReader(ratiosText)).ReadAll()
	for _, row := range rows {
		if len(row) == 5 && slices.Equal(row[:3], rowKey(f, size)) {
			return row
		}
	}
	return nil
}

// publishedRatio returns the ratio in ratiosFile. It reports false if there is none.
func publishedRatio(f feature, size int) (ratio float64, ok bool) {
	row := publishedRow(f, size)
	if row == nil {
		return 0, false
	}
	ratio, err := strconv.ParseFloat(row[3], 64)
	return ratio, err == nil
}

// checkRatio returns an error if r's ratio has doubled since it was published.
func checkRatio(f feature, size int, r result) error {
	published, ok := publishedRatio(f, size)
	if !ok || r.ratio() < maxGrowth*published {
		return nil
	}
	return fmt.Errorf("%s, %d %s: the ratio has grown from %s to %s",
		f.name, size, f.unit, formatRatio(published), formatRatio(r.ratio()))
}

// publish writes every feature's ratios to file. A feature that wasn't measured keeps its rows.
func publish(file string, measured []measurement, version string) error {
	rows := [][]string{{"feature", "size", "baseline", "ratio", "version"}}
	for _, f := range features() {
		for _, size := range []int{f.size, 10 * f.size} {
			i := slices.IndexFunc(measured, func(m measurement) bool { return m.feature.name == f.name && m.size == size })
			if i >= 0 {
				rows = append(rows, append(rowKey(f, size), formatRatio(measured[i].result.ratio()), version))
			} else if row := publishedRow(f, size); row != nil {
				rows = append(rows, row)
			}
		}
	}

	var text strings.Builder
	if err := csv.NewWriter(&text).WriteAll(rows); err != nil {
		return err
	}
	return os.WriteFile(file, []byte(text.String()), 0o644)
}
