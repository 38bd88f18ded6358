package main

import (
	"cmp"
	"fmt"
	"math"
	"strings"
)

// baselineTables compares the current source with each baseline binary.
func (b *bench) baselineTables() (text string) {
	for i, program := range b.baselines {
		text += fmt.Sprintf("Current source relative to baseline %d, %s:\n\n%s\n", i+1, program, b.baselineTable(program))
	}
	if text == "" {
		return ""
	}
	return text + "Changes are medians of the ratios within each round, with 95% confidence intervals. The result is based on throughput.\n"
}

func (b *bench) baselineTable(program string) string {
	var t table
	var slow []string
	add := func(name string, now, old *samples) {
		if len(now.rate) == 0 {
			return
		}
		rate := compare(now.rate, old.rate)
		t.add(name, formatCount(median(old.rate)), formatCount(median(now.rate)), rate.String(), compare(now.cpu, old.cpu).String(), rate.result())
		if rate.result() == slower {
			slow = append(slow, name)
		}
	}
	for _, s := range b.subjects {
		if s.program == program {
			add(s.current.name, &s.current.first, &s.first)
			add(fmt.Sprintf("%s with %d clients", s.current.name, floorClients), &s.current.floor, &s.floor)
			add(s.current.name+" replays", &s.current.retry, &s.retry)
		}
	}
	return t.format("Subject", "Baseline requests/s", "Current requests/s", "Throughput change", "Proxy CPU change", "Result") +
		"\nShown to be slower: " + cmp.Or(strings.Join(slow, ", "), "none") + ".\n"
}

// A change is the median ratio of paired measurements and its 95% confidence interval. The bounds
// are 0 and infinity if there are fewer than six pairs.
type change struct{ median, low, high float64 }

// compare returns the change from base to values. The interval comes from the sign test, which
// assumes nothing about the distribution of the noise.
func compare(values, base []float64) change {
	all := ratios(values, base)
	n, c := len(all), change{median(all), 0, math.Inf(1)}
	// exactly and atMost are the probabilities that k ratios, or up to k, lie below the true
	// median.
	exactly := math.Pow(0.5, float64(n))
	for k, atMost := 0, exactly; k < n/2 && atMost <= 0.025; k++ {
		c.low, c.high = all[k], all[n-1-k]
		exactly *= float64(n-k) / float64(k+1)
		atMost += exactly
	}
	return c
}

func (c change) String() string {
	if c.low == 0 {
		return fmt.Sprintf("× %.2f", c.median)
	}
	return fmt.Sprintf("× %.2f (%.2f to %.2f)", c.median, c.low, c.high)
}

const slower = "**slower**"

// result describes a change in throughput.
func (c change) result() string {
	switch {
	case c.low == 0:
		return "too few rounds"
	case c.high < 1:
		return slower
	case c.low > 1:
		return "faster"
	default:
		return "within noise"
	}
}
