package main

import (
	_ "embed"
	"fmt"
	"strconv"
	"strings"
)

//go:embed README.md
var readme string

// maxGrowth is the factor by which a ratio must exceed the published one to fail the run. Noise
// moves a ratio by about a third.
const maxGrowth = 2

// publishedRatio returns the ratio in the README's table. It reports false if the table has no row
// with the feature's size and baseline.
func publishedRatio(f feature, size int) (ratio float64, ok bool) {
	for line := range strings.Lines(readme) {
		cells := strings.Split(strings.Trim(line, "| \r\n"), " | ")
		if len(cells) == 6 && cells[0] == f.title && cells[1] == fmt.Sprint(size, " ", f.unit) && cells[3] == f.baseline {
			ratio, err := strconv.ParseFloat(cells[5], 64)
			return ratio, err == nil
		}
	}
	return 0, false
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
