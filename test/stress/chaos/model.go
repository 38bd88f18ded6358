package main

import (
	"fmt"
	"net/http"

	"github.com/anishathalye/porcupine"
)

// A state is the state of a key in the linearizability model, which covers only what clients and
// the upstream can observe. A key starts as "free", is permanently "taken" by one request, and may
// then become "recorded". A claim that is released leaves the key "free".
type state string

const (
	free     state = "free"
	taken    state = "taken"
	recorded state = "recorded"
)

// A step is a state change or a client's observation. It takes effect atomically at some point
// within an interval.
type step string

const (
	stepSent         step = "sent"
	stepRecorded     step = "recorded"
	stepFoundRecord  step = "found the record"
	stepNotProcessed step = "not processed"
	stepRejected     step = "rejected"
	stepUnexpected   step = "unexpected response"
)

// transitions defines the model: transitions[step][state] is the state that follows the step. A
// missing entry means that the step is not allowed in that state.
var transitions = map[step]map[state]state{
	stepSent:         {free: taken},
	stepRecorded:     {taken: recorded},
	stepFoundRecord:  {recorded: recorded},
	stepNotProcessed: {free: free},
	// A key can be rejected while it is "free", because the model does not represent claims that
	// are later released.
	stepRejected: {free: free, taken: taken},
}

func model() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return free },
		Step: func(s, input, _ any) (bool, any) {
			next, possible := transitions[input.(step)][s.(state)]
			return possible, next
		},
		DescribeOperation: func(input, output any) string { return fmt.Sprintf("%v: %v", input, output) },
	}
}

// operations converts a key's history to steps for the linearizability check.
func (h *history) operations() (all []porcupine.Operation) {
	for _, a := range h.attempts {
		add := func(s step, from, to int64) {
			all = append(all, porcupine.Operation{ClientId: len(all), Input: s, Output: a, Call: from, Return: max(from, to)})
		}
		executed := false
		for _, e := range h.executions {
			if e.attempt != a.number {
				continue
			}
			executed = true
			add(stepSent, a.begin, e.at)
			if h.recordedBeforeDelivery(a) {
				add(stepRecorded, e.at, a.end)
			} else if !a.unknown() {
				// the response may be recorded at any later time, even after the last attempt
				add(stepRecorded, e.at, h.last().end+1)
			}
		}
		switch {
		case a.status == 0, executed && (a.unknown() || a.delivered() && !a.replay):
		case executed:
			add(stepUnexpected, a.begin, a.end)
		case h.unavailable(a): // this response reveals nothing about the key's state
		case a.code == "response_not_stored" && h.mayBeReopened():
			add(stepRejected, a.begin, a.end)
		default:
			add(a.step(), a.begin, a.end)
		}
	}
	return all
}

// step returns the step implied by the response to an attempt that was not executed.
func (a attempt) step() step {
	switch {
	case a.unknown():
		return stepSent
	case a.replay, a.code == "response_not_stored", a.otherBody && a.code == "key_reuse":
		return stepFoundRecord
	case a.status == http.StatusTooManyRequests, a.code == "upstream_unreachable":
		return stepNotProcessed
	case a.code == "outcome_unknown" && a.status == http.StatusServiceUnavailable && (!a.shouldRetry || a.retryAfter == 0):
		return stepUnexpected // a 503 must tell the client when to retry
	case a.code == "in_progress", a.code == "outcome_unknown":
		return stepRejected
	default:
		return stepUnexpected
	}
}
