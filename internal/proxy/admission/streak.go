package admission

import (
	"context"
	"errors"
	"time"

	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/server/backlog"
	"idemproxy/internal/server/streak"
)

var errStreak = errors.New("the upstream keeps answering 500")

// A streakState is a request's part in package streak's rules.
type streakState struct {
	applies   bool // a 500 would block the operation
	isRunning bool // the service has the request
	wasHeld   bool // the key has waited for a streak, so it may be of the kind that caused it
	passes    bool // the request goes ahead although the streak continues

	turnDeadline time.Time // zero unless the key's wait has ended with a blip
}

// noteBlip sets turnDeadline if the key's wait has ended with a blip. Keys that are left over from
// an earlier outage keep their full wait for a turn, or they would all go ahead together.
func (s *streakState) noteBlip(result streak.Result, terms streak.Terms) {
	if result == streak.Blip && !terms.IsLeftOver {
		s.turnDeadline = terms.TurnDeadline
	}
}

// mustAwaitStreak reports whether a streak of 500s makes the request wait.
func (w *Waits) mustAwaitStreak() bool {
	mayWait := w.streak.applies && !w.streak.passes && !w.round.isTrial
	return mayWait && w.controller.Streaks.Holds(w.source)
}

// awaitStreak waits until the streak ends or lets the request pass, or for at most limit.
func (w *Waits) awaitStreak(limit time.Duration) *rejection.Rejection {
	streaks := w.controller.Streaks
	since := w.delay.Since()
	if queued := w.limitDelay.Since(); queued.Before(since) { // the key has waited in the Limiter
		since = queued
	}
	terms := streaks.Terms(string(w.id), since)
	left := w.upstreamTimeLeft()
	if terms.IsSpared { // a key that is left over from one outage may wait for one more
		left = min(time.Until(terms.SparedAt), left+w.controller.OutageTimeout)
	}
	end := w.begin(Upstream)
	if end == nil {
		return w.endOverflow()
	}
	defer end()

	began := time.Now()
	ctx, cancel := w.waitContext(min(limit, left))
	defer cancel()
	result := streaks.Await(ctx)
	w.spent().addUpstream(began)
	w.streak.noteBlip(result, terms)

	isTrial := result == streak.Trial
	isTimeUp := !isTrial && time.Since(began) >= left && streaks.Holds(w.source)
	switch {
	case w.request.Context().Err() != nil:
		return Overloaded()
	case errors.Is(ctx.Err(), context.Canceled), isTimeUp && !terms.IsSpared:
		return Unreachable(errStreak)
	case isTimeUp && terms.IsLeftOver: // the backlog slows these keys down if they fail
		w.streak.wasHeld = false
	case isTrial, isTimeUp && left > 0:
		// These keys are already spread out. In the backlog, they could wait behind a flood while
		// later keys are rejected.
		w.forgetDelay()
	default:
		w.streak.wasHeld = w.streak.wasHeld || left > 0
	}
	w.streak.passes = isTrial || isTimeUp
	return nil
}

// shortenTurnWait limits the wait of a key that a blip has held. The backlog's window starts at
// one, so a slow service would otherwise delay the key for many seconds.
func (w *Waits) shortenTurnWait() {
	at := w.streak.turnDeadline
	// Keys that are already past that time keep their deadlines, or they would go ahead together.
	if !w.hasFixedCapacity() && at.After(time.Now()) && at.Before(w.turnDeadline) {
		w.turnDeadline = at
	}
}

// endOverflow lets a request go ahead that can't wait for the streak, or returns its rejection.
func (w *Waits) endOverflow() *rejection.Rejection {
	w.streak.passes = w.controller.Streaks.SparesOverflow()
	if !w.streak.passes {
		return Unreachable(errStreak)
	}
	w.forgetDelay()
	return nil
}

func (w *Waits) setRunning(isRunning bool) {
	switch {
	case isRunning && !w.streak.isRunning:
		w.controller.Streaks.AddRunning(1)
	case !isRunning && w.streak.isRunning:
		w.controller.Streaks.AddRunning(-1)
	}
	w.streak.isRunning = isRunning
}

// EndWith500 is like End, for a 500 that has not freed the key.
func (s Send) EndWith500() {
	w := s.waits
	w.setRunning(false)
	if w.streak.applies {
		w.controller.Streaks.Failed(w.source(), w.controller.Outages.IsDown(w.host()))
	}

	// The keys of a flood must not shrink the backlog's window for those that have waited with
	// them.
	if w.streak.wasHeld {
		s.End(backlog.Served)
	} else {
		s.End(backlog.Failed)
	}
}
