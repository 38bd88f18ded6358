package roster

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/memstore"
)

func TestGaps(t *testing.T) {
	start := time.Unix(0, 0)
	minute := func(n int) time.Time { return start.Add(time.Duration(n) * time.Minute) }
	// The run logs checkpoint n at minute 5(n-1).
	r := Roster{"run": {Instance: "a", Started: start, Checkpoint: 7, Seen: minute(30)}}
	for name, tc := range map[string]struct {
		logged   []int
		from, to int
		want     string
	}{
		"complete":                   {[]int{1, 2, 3, 4, 5, 6, 7}, -60, 30, ""},
		"missing":                    {nil, -60, 30, "0-30 "},
		"rotated":                    {[]int{4, 5, 6, 7}, -60, 30, "0-15 "},
		"rotated before the period":  {[]int{4, 5, 6, 7}, 16, 30, ""},
		"a file in the middle":       {[]int{1, 2, 5, 6, 7}, 0, 30, "5-20 "},
		"saved too early":            {[]int{1, 2, 3}, 0, 30, "10-30 "},
		"saved just after the loss":  {[]int{1, 2, 3}, 0, 9, ""},
		"stopped before the period":  {nil, 40, 50, ""},
		"may have run a bit longer":  {nil, 32, 50, "32-35 "},
		"started after the loss":     {nil, -60, -1, ""},
		"newer than the stored copy": {[]int{1, 2, 3, 4, 5, 6, 7, 8}, 0, 40, ""},
	} {
		var log Log
		for _, n := range tc.logged {
			log.Add(CheckpointMessage, minute(5*(n-1)), "run", n)
		}
		got := ""
		for _, gap := range log.Gaps(r, minute(tc.from), minute(tc.to)) {
			got += fmt.Sprint(gap.From.Sub(start).Minutes(), "-", gap.To.Sub(start).Minutes(), " ")
		}
		if got != tc.want {
			t.Errorf("%s: got gaps %q, want %q", name, got, tc.want)
		}
	}
}

func TestGapEndsWithAStoppedRun(t *testing.T) {
	var log Log
	now := time.Now()
	r := Roster{"run": {Started: now.Add(-time.Hour), Checkpoint: 2, Seen: now, Stopped: true}}
	if gaps := log.Gaps(r, now.Add(-time.Hour), now.Add(time.Hour)); len(gaps) != 1 || !gaps[0].To.Equal(now) {
		t.Errorf("got gaps %v, want one that ends at %v", gaps, now)
	}
}

func TestDroppedLinesAreAGap(t *testing.T) {
	var log Log
	now := time.Now()
	log.Add(DroppedMessage, now, "", 0)
	if gaps := log.Gaps(nil, now.Add(-time.Hour), now.Add(time.Hour)); len(gaps) != 1 {
		t.Errorf("got gaps %v, want one", gaps)
	}
}

func TestRosterIsLimited(t *testing.T) {
	now, many := time.Now(), Roster{}
	for i := range 2 * maxRuns {
		many[fmt.Sprint(i)] = Run{Checkpoint: 1, Started: now.Add(-time.Hour), Seen: now.Add(-time.Duration(i) * time.Second)}
	}
	r := Roster{}
	r.merge(many, now.Add(-time.Hour))
	if want := now.Add(-(maxRuns - 1) * time.Second); len(r) != maxRuns || !r[overflow].Seen.Equal(want) {
		t.Errorf("got %d runs and the overflow %v, want %d and one that ends at %v", len(r), r[overflow], maxRuns, want)
	}
	if r.merge(nil, now.Add(time.Hour)); len(r) != 0 {
		t.Errorf("%d runs have outlived the horizon", len(r))
	}
}

func TestSurvivorRemembersStoppedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, lost := memstore.Open(memstore.DefaultConfig()), make(chan struct{})
		defer store.Close()
		start := func(name string) context.CancelFunc {
			ctx, stop := context.WithCancel(t.Context())
			go Member{Store: store, Instance: name, Due: lost, Log: func(string, int) {}, Retention: func() time.Duration { return time.Hour }}.Run(ctx)
			time.Sleep(time.Second)
			return stop
		}
		defer start("survivor")()
		start("stopped")()
		time.Sleep(readInterval)
		e, _ := store.Get(t.Context(), entryID)
		if _, removed, err := store.Swap(t.Context(), entryID, e.Version(), driver.Entry{}); !removed {
			t.Fatal(err)
		}
		loss := time.Now()
		lost <- struct{}{}
		synctest.Wait()
		if r, err := Read(t.Context(), store); len(r) != 2 || !r.Survived(loss) {
			t.Errorf("got roster %v (%v), want both runs and a survivor", r, err)
		}
	})
}
