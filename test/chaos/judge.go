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
	at           int64
	digest       uint64
	stage        string
}

// acted reports whether the upstream acted on the request.
func (e *execution) acted() bool { return e.stage != stageBefore && e.stage != stageBusy }

func readLog(name string) (all []execution, err error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		var e execution
		if _, err := fmt.Sscanf(lines.Text(), "%d %d %d %x %s", &e.key, &e.attempt, &e.at, &e.digest, &e.stage); err != nil {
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
	injected                       map[string]int // faults of the nemesis
	stages                         map[string]int // requests that the upstream failed by itself
	found                          [anomalyCount]int
	kept                           int // histories
}

// judge reads the histories of all keys. It keeps some of those that fail the run.
func (r *run) judge(attempts [][]attempt, events []event) (*verdict, error) {
	log, err := readLog(r.executionLog())
	if err != nil {
		return nil, err
	}
	v := r.newVerdict(events)
	executions := make([][]execution, len(attempts))
	for _, e := range log {
		if e.stage != stageDone && e.stage != stageStream {
			v.stages[strings.ReplaceAll(e.stage, "-", " ")]++
		}
		if e.acted() {
			executions[e.key] = append(executions[e.key], e)
		}
	}
	for key := range attempts {
		if err := v.add(key, &history{attempts[key], executions[key], events, r.releases}); err != nil {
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
	_, info := porcupine.CheckOperationsVerbose(model(), h.operations(), time.Minute)
	return errors.Join(os.WriteFile(name+".txt", text, 0o600), porcupine.VisualizePath(model(), info, name+".html"))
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
	return fmt.Sprintf("%s: %d keys (%d with an unknown outcome), %d requests, %d faults in %v:\n  %s",
		v.name, v.keyCount, v.refused, v.requests, v.faultCount, v.took.Round(time.Second), strings.Join(found, ", "))
}

// err says why the run has failed, if it has.
func (v *verdict) err() (err error) {
	if v.refused == v.keyCount || v.faultCount == 0 {
		return errors.New("the run shows nothing, since it had no response or no fault: give it more -time")
	}
	for a := range anomalyCount {
		if v.found[a] > 0 && v.fails(a) {
			err = errors.Join(err, fmt.Errorf("%d keys are %v: see histories, drawings and logs in %s", v.found[a], a, v.folder()))
		}
	}
	return err
}
