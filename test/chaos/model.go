package main

import (
	"fmt"
	"net/http"

	"github.com/anishathalye/porcupine"
)

// The model is section 2 of the contract as clients and the upstream see it. A key is free, then taken
// for good by one request, and then it may be recorded. A claim that is released leaves the key free.
type state string

const (
	free     state = "free"
	taken    state = "taken"
	recorded state = "recorded"
)

// A step is what happened to a key, or what a client saw of it, at one moment between two times.
type step string

const (
	stepSent         step = "sent"
	stepRecorded     step = "recorded"
	stepFoundRecord  step = "found the record"
	stepNotProcessed step = "not processed"
	stepRefused      step = "refused"
	stepUnexpected   step = "a response that the contract does not have"
)

// transitions has the states in which a step is possible, and the state that follows each.
var transitions = map[step]map[state]state{
	stepSent:         {free: taken},
	stepRecorded:     {taken: recorded},
	stepFoundRecord:  {recorded: recorded},
	stepNotProcessed: {free: free},
	stepRefused:      {free: free, taken: taken}, // free: by a claim that is released later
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

// operations are the steps of a key.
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
			if h.recordedAtOnce(a) {
				add(stepRecorded, e.at, a.end)
			} else if !a.unknown() {
				add(stepRecorded, e.at, h.last().end+1) // at any time, or after all that clients saw
			}
		}
		switch {
		case a.status == 0, executed && (a.unknown() || a.delivered() && !a.replay):
		case executed:
			add(stepUnexpected, a.begin, a.end)
		case a.code == "store_unavailable": // it says nothing about the key
		default:
			add(a.step(), a.begin, a.end)
		}
	}
	return all
}

// step is what the response to an attempt that was not executed says about the key.
func (a attempt) step() step {
	switch {
	case a.unknown():
		return stepSent
	case a.replay, a.code == "response_not_stored", a.otherBody && a.code == "key_reuse":
		return stepFoundRecord
	case a.status == http.StatusTooManyRequests, a.code == "upstream_unreachable":
		return stepNotProcessed
	case a.code == "in_progress", a.code == "outcome_unknown":
		return stepRefused
	default:
		return stepUnexpected
	}
}
