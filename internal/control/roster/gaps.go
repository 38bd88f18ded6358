package roster

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// The messages of the log lines that a Log records.
const (
	CheckpointMessage = "log checkpoint"
	DroppedMessage    = "log lines dropped"
)

// A Log is what the input of `keys restore` shows about its own completeness.
type Log struct {
	First, Last time.Time // of the lines that were read; zero if there were none

	checkpoints map[string]map[int]time.Time // by run and number
	dropped     []time.Time
}

// Add records a line of the proxy's log. Only a checkpoint has a run and a number.
func (l *Log) Add(message string, at time.Time, run string, checkpoint int) {
	if l.First.IsZero() {
		l.First, l.Last, l.checkpoints = at, at, map[string]map[int]time.Time{}
	}
	l.First, l.Last = earlier(l.First, at), later(l.Last, at)
	switch message {
	case DroppedMessage:
		l.dropped = append(l.dropped, at)
	case CheckpointMessage:
		if l.checkpoints[run] == nil {
			l.checkpoints[run] = map[int]time.Time{}
		}
		l.checkpoints[run][checkpoint] = at
	}
}

// A Gap is a period for which an instance's requests may be missing from a Log.
type Gap struct {
	Instance string
	From, To time.Time
}

// Gaps returns the parts of the period between from and to that l does not cover, in the order of their starts.
func (l *Log) Gaps(r Roster, from, to time.Time) (gaps []Gap) {
	add := func(instance string, start, end time.Time) {
		if start.Before(to) && end.After(from) {
			gaps = append(gaps, Gap{instance, later(start, from), earlier(end, to)})
		}
	}
	for id, run := range r {
		logged, previous, since := l.checkpoints[id], 0, run.Started
		for _, n := range slices.Sorted(maps.Keys(logged)) {
			if n != previous+1 {
				add(run.Instance, since, logged[n])
			}
			previous, since = n, logged[n]
		}
		if previous < run.Checkpoint {
			add(run.Instance, since, run.end())
		}
	}
	for _, at := range l.dropped {
		add("an instance that dropped lines", at.Add(-interval), at)
	}
	slices.SortFunc(gaps, func(a, b Gap) int { return cmp.Or(a.From.Compare(b.From), cmp.Compare(a.Instance, b.Instance)) })
	return gaps
}

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }

func later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }
