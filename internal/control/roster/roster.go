// Package roster lets `keys restore` prove that the logs it was given are complete.
//
// Each run of an instance logs numbered checkpoints, and lists its latest one in the roster, an entry that all
// instances share. They also keep a copy, so the roster survives a data loss if any of them does. A checkpoint that
// the roster lists but the logs lack reveals a missing instance, a deleted container, or a rotated file.
package roster

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"idemproxy/internal/store/driver"
)

const (
	entryID  driver.ID = ".roster"
	entryTTL           = 90 * 24 * time.Hour
	// interval is the time between two checkpoints, and retryInterval that between two attempts to write one.
	interval, retryInterval = 5 * time.Minute, 3 * time.Second
	// readInterval is how often the copy is refreshed. A run that ends within it may be forgotten in a loss.
	readInterval = 10 * time.Second
	// lastWriteTimeout limits how long the final checkpoint delays a shutdown.
	lastWriteTimeout = 200 * time.Millisecond
	// maxRuns limits the roster's size. Older runs are merged into the one with the ID overflow, which no log covers.
	maxRuns  = 1000
	overflow = "overflow"
)

// A Run is the life of one process.
type Run struct {
	Instance   string    `json:"instance"`
	Started    time.Time `json:"started"`
	Checkpoint int       `json:"checkpoint"`        // number of the latest one, from 1
	Seen       time.Time `json:"seen"`              // when it was logged
	Stopped    bool      `json:"stopped,omitempty"` // that checkpoint was the final one
}

// end returns the latest time at which the run may have served a request.
func (r Run) end() time.Time {
	if r.Stopped {
		return r.Seen
	}
	return r.Seen.Add(interval) // when its next checkpoint was due
}

// A Roster holds runs by their IDs.
type Roster map[string]Run

// Read returns the store's roster, which is empty if there is none.
func Read(ctx context.Context, store driver.Store) (Roster, error) {
	e, err := store.Get(ctx, entryID)
	return decode(e), err
}

// decode treats a corrupt entry as missing, so that the next write replaces it.
func decode(e driver.Entry) (r Roster) {
	_ = json.Unmarshal(e.Data, &r)
	return r
}

// Survived reports whether a run that had started before a data loss has rewritten the roster since.
func (r Roster) Survived(loss time.Time) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(r)), func(run Run) bool { return run.Started.Before(loss) && !run.Seen.Before(loss) })
}

// StartedBefore reports whether any run had started before t.
func (r Roster) StartedBefore(t time.Time) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(r)), func(run Run) bool { return run.Started.Before(t) })
}

// merge adds the runs of other to r, and then drops those that ended before horizon.
func (r Roster) merge(other Roster, horizon time.Time) {
	for id, run := range other {
		if run.Seen.After(r[id].Seen) || run.Checkpoint > r[id].Checkpoint {
			r[id] = run
		}
	}
	maps.DeleteFunc(r, func(_ string, run Run) bool { return run.end().Before(horizon) })
	if len(r) <= maxRuns {
		return
	}
	oldestFirst := slices.SortedFunc(maps.Keys(r), func(a, b string) int { return r[a].Seen.Compare(r[b].Seen) })
	merged := Run{Instance: "earlier instances", Checkpoint: 1}
	for _, id := range oldestFirst[:len(r)-maxRuns+1] {
		merged.Seen = r[id].Seen
		delete(r, id)
	}
	r[overflow] = merged
}

// A Member keeps one run in a store's roster.
type Member struct {
	Store    driver.Store
	Instance string
	// Retention returns how far back the roster must reach.
	Retention func() time.Duration
	// Log writes a checkpoint, but only while the log includes every request.
	Log func(run string, checkpoint int)
	// Due requests a checkpoint, because the store has lost data or the log's settings have changed.
	Due <-chan struct{}
}

// Run makes checkpoints until ctx is canceled, and then a final one. It does not report store errors, which
// the health monitor already logs.
func (m Member) Run(ctx context.Context) {
	id, known := string(driver.NewToken()), Roster{}
	self := Run{Instance: m.Instance, Started: time.Now()}
	checkpoint := func() {
		self.Checkpoint, self.Seen = self.Checkpoint+1, time.Now()
		known[id] = self
		m.Log(id, self.Checkpoint)
	}
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	checkpoint()
	for written := false; ctx.Err() == nil; {
		pause := readInterval
		if written {
			stored, _ := Read(ctx, m.Store)
			known.merge(stored, m.horizon())
		} else if written = m.write(ctx, known) == nil; !written {
			pause = retryInterval
		}
		select {
		case <-time.After(pause):
			continue
		case <-ticker.C:
		case <-m.Due:
		case <-ctx.Done():
			continue
		}
		checkpoint()
		written = false
	}
	self.Stopped = true
	checkpoint()
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWriteTimeout)
	defer cancel()
	_ = m.write(last, known)
}

func (m Member) horizon() time.Time { return time.Now().Add(-m.Retention()) }

// write merges the stored roster into known, and stores the result.
func (m Member) write(ctx context.Context, known Roster) error {
	return driver.Update(ctx, m.Store, entryID, entryTTL, func(e driver.Entry) ([]byte, error) {
		known.merge(decode(e), m.horizon())
		return json.Marshal(known)
	})
}
