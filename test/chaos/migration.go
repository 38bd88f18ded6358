package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// A phase is the step of a migration that an instance runs.
type phase int32

const (
	noMigration phase = iota // the old file, without migrate
	stepOne                  // the old file, with migrate.to
	stepTwo                  // the new file, with migrate.from
)

// String returns a suffix for the name of an instance.
func (p phase) String() string { return [...]string{"", " (step 1)", " (step 2)"}[p] }

// minRollouts is the number of rollouts that take a migration forward to step 2 and back to step 1.
const minRollouts = 3

// configureMigration writes both of the instance's configuration files and selects the one for a phase.
func (r *run) configureMigration(p *instance, to phase) error {
	oldFile, newFile := filepath.Join(p.dir, "old.yaml"), filepath.Join(p.dir, "new.yaml")
	oldText := r.configuration(p, r.section, p.stores[0].Addr(), "")
	newText := r.configuration(p, r.migratesTo, p.stores[1].Addr(), identitySetting) + "migrate: {from: old.yaml}\n"
	if to != noMigration {
		oldText += "migrate: {to: new.yaml}\n"
	}
	p.file = oldFile
	if to == stepTwo {
		p.file = newFile
	}
	p.command = []string{r.program, "serve", "--config", p.file}
	p.phase.Store(int32(to))
	return errors.Join(os.WriteFile(oldFile, []byte(oldText), 0o600), os.WriteFile(newFile, []byte(newText), 0o600))
}

// migrate rolls out step 1, then step 2, then step 1 again, and so on, until ctx is canceled. It waits
// only in the middle of a rollout, so that instances of two steps overlap for much of the run.
func (n *nemesis) migrate(ctx context.Context, rng *rand.Rand) {
	for {
		to := stepOne + phase(n.rollouts.Load()%2)
		for i, instance := range rng.Perm(len(n.instances)) {
			if i > 0 {
				wait(ctx, time.Duration(1+min(n.rollouts.Load(), 2))*time.Second)
			}
			if ctx.Err() != nil || !n.applyToProcess(ctx, n.restart(to, instance > 0 && rng.IntN(2) == 0), instance, rng) {
				return
			}
		}
		n.rollouts.Add(1)
	}
}

// restart returns a fault that kills or drains an instance, and starts it in the given phase.
func (r *run) restart(to phase, kills bool) fault {
	f := fault{name: fmt.Sprintf("instance drained for step %d", to), effect: replacesInstance}
	if kills {
		f = fault{name: fmt.Sprintf("instance killed for step %d", to), effect: stopsInstance}
	}
	f.do = func(_ context.Context, p *instance, _ *rand.Rand) error {
		if kills {
			p.kill()
		} else if err := p.drain(); err != nil {
			return err
		}
		return errors.Join(r.configureMigration(p, to), p.start())
	}
	return f
}

// settledBefore reports whether an attempt's instance must have finished its store writes by the time t.
// Every instance exits during a migration, so without this distinction the checker would excuse nearly all
// unknown outcomes and lost records.
func settledBefore(events []event, a attempt, t int64) bool {
	fast := time.Duration(a.end-a.begin) < storeTimeout/2
	a.end += int64(2 * storeTimeout) // a rollback is written after the response
	return fast && a.end < t && !cutOff(events, a)
}

// raced reports whether a key's first attempt overlapped with an attempt at an instance that ran the other file.
// Only the second read keeps such a key from being executed twice.
func (h *history) raced() bool {
	first := h.attempts[0]
	return first.status != 0 && slices.ContainsFunc(h.attempts, func(a attempt) bool {
		return a.status != 0 && a.begin < first.end && (a.phase == stepTwo) != (first.phase == stepTwo)
	})
}
