package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// An execution is a line of the upstream's log.
type execution struct {
	key, attempt int
	hop          int
	at           int64
	delay        time.Duration // from at until the response begins
	digest       uint64
	stage        string
}

// acted reports whether the upstream acted on the request.
func (e *execution) acted() bool { return e.stage != stageBefore && e.stage != stageBusy }

// respondedAt returns the earliest time at which the proxy can have received the response.
func (e *execution) respondedAt() int64 { return e.at + int64(e.delay) }

func readLog(name string) (all []execution, err error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		var e execution
		if _, err := fmt.Sscanf(lines.Text(), "%d %d %d %d %d %x %s", &e.key, &e.attempt, &e.hop, &e.at, &e.delay, &e.digest, &e.stage); err != nil {
			return nil, fmt.Errorf("read the upstream's log: %w", err)
		}
		all = append(all, e)
	}
	return all, lines.Err()
}

// A verdict is what the judge found in a run on a store.
type verdict struct {
	options
	took                           time.Duration
	keyCount, requests, faultCount int
	refused                        int            // keys that can have no response until their ttl ends
	chains                         int            // redirect chains that were replayed to their end
	repeated                       int            // fingerprint keys that executed more than once
	injected                       map[string]int // faults of the nemesis
	stages                         map[string]int // requests that the upstream failed by itself
	found                          [anomalyCount]int
	kept                           int // histories
}

// judge reads the histories of all keys. It keeps some of those that fail the run.
func (r *run) judge(c *clients, events []event) (*verdict, error) {
	log, err := readLog(r.executionLog())
	if err != nil {
		return nil, err
	}
	v := r.newVerdict(events)
	executions := make([][]execution, len(c.attempts))
	for _, e := range log {
		if e.stage != stageDone && e.stage != stageStream {
			v.stages[strings.ReplaceAll(e.stage, "-", " ")]++
		}
		if e.acted() {
			executions[e.key] = append(executions[e.key], e)
		}
	}
	for key, attempts := range c.attempts {
		if err := v.add(key, &history{attempts, executions[key], events, r.releases, c.operation(key).fingerprint}); err != nil {
			return nil, err
		}
	}
	if v.kept > 0 {
		err = r.keepLogs()
	}
	return v, err
}

func (r *run) newVerdict(events []event) *verdict {
	v := &verdict{options: r.options, took: time.Since(r.began), faultCount: len(events), injected: map[string]int{}, stages: map[string]int{}}
	for _, e := range events {
		v.injected[e.name]++
	}
	for _, s := range r.servers {
		if n := s.failovers(); n > 0 {
			v.injected["failovers that the faults caused"] = n
		}
	}
	return v
}

// add judges a key.
func (v *verdict) add(key int, h *history) error {
	v.keyCount++
	v.requests += len(h.attempts)
	if h.last().refused() {
		v.refused++
	}
	if h.last().hop > 0 && h.last().replay {
		v.chains++
	}
	if h.fingerprint && len(h.executions) > 1 {
		v.repeated++
	}
	anomalies, keep := h.anomalies(), false
	for _, a := range anomalies {
		v.found[a]++
		keep = keep || v.fails(a) && v.found[a] <= 10
	}
	if !keep {
		return nil
	}
	v.kept++
	if err := os.MkdirAll(v.folder(), 0o755); err != nil {
		return err
	}
	name := filepath.Join(v.folder(), fmt.Sprintf("key-%d", key))
	text := fmt.Appendf(nil, "key %d, from %v: %q\n%v", key, time.Unix(0, h.attempts[0].begin).UTC(), anomalies, h)
	err := os.WriteFile(name+".txt", text, 0o600)
	if h.fingerprint {
		return err // the model has no expiry
	}
	for i, hop := range h.hops() {
		_, info := porcupine.CheckOperationsVerbose(model(), hop.operations(), time.Minute)
		err = errors.Join(err, porcupine.VisualizePath(model(), info, fmt.Sprintf("%s-hop-%d.html", name, i)))
	}
	return err
}

// keepLogs keeps the logs of all processes.
func (r *run) keepLogs() error {
	err := os.MkdirAll(r.folder(), 0o755)
	for _, p := range r.processes {
		err = errors.Join(err, os.WriteFile(filepath.Join(r.folder(), p.name+".log"), []byte(p.log()), 0o600))
	}
	return err
}

// folder is where histories and logs of a run that failed are kept.
func (o options) folder() string {
	return filepath.Join(".cache", "chaos", fmt.Sprintf("%s-%d", o.name, o.seed))
}

func (v *verdict) String() string {
	var found []string
	for a := range anomalyCount {
		text := fmt.Sprintf("%d %v", v.found[a], a)
		if v.found[a] > 0 && !v.fails(a) {
			text += " (expected here)"
		}
		found = append(found, text)
	}
	return fmt.Sprintf("%s: %d keys (%d with an unknown outcome, %d completed redirect chains, %d expired fingerprints), %d requests, %d faults in %v:\n  %s",
		v.name, v.keyCount, v.refused, v.chains, v.repeated, v.requests, v.faultCount, v.took.Round(time.Second), strings.Join(found, ", "))
}

// err says why the run has failed, if it has.
func (v *verdict) err() (err error) {
	if v.refused == v.keyCount || v.faultCount == 0 {
		return errors.New("the run shows nothing, since it had no response or no fault: give it more -time")
	}
	const enoughKeys = 1000 // with fewer, the faults may have hit every key of one kind
	if v.atMostOnce() && v.keyCount-v.refused >= enoughKeys && (v.chains == 0 || v.repeated == 0) {
		err = errors.New("no redirect chain completed, or no fingerprint key expired")
	}
	for a := range anomalyCount {
		if v.found[a] > 0 && v.fails(a) {
			err = errors.Join(err, fmt.Errorf("%d keys are %v: see histories, drawings and logs in %s", v.found[a], a, v.folder()))
		}
	}
	return err
}
