package main

import (
	"bufio"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// An execution is one line of the upstream's log. It describes a request that the upstream
// received.
type execution struct {
	key, attempt int
	hop          int
	at           int64
	delay        time.Duration // time from the request's arrival until the response begins
	digest       uint64
	stage        string
}

// newExecution describes a request that has just arrived. Its key is -1 if no client of the
// workload sent it.
func newExecution(r *http.Request, stage string) execution {
	key, err := strconv.Atoi(r.Header.Get("X-Key"))
	if err != nil {
		key = -1
	}
	e := execution{key: key, at: time.Now().UnixNano(), stage: stage}
	e.attempt, _ = strconv.Atoi(r.Header.Get("X-Attempt"))
	e.hop, _, _ = nextHop(r.URL)
	return e
}

// executed reports whether the upstream executed the request.
func (e *execution) executed() bool {
	return !strings.HasSuffix(e.stage, "before-executing") && e.stage != stageBusy
}

// respondedAt returns the earliest time at which the proxy could have received the response.
func (e *execution) respondedAt() int64 { return e.at + int64(e.delay) }

func (e *execution) appendTo(log *os.File) {
	if _, err := fmt.Fprintf(log, "%d %d %d %d %d %x %s\n", e.key, e.attempt, e.hop, e.at, e.delay, e.digest, e.stage); err != nil {
		panic(err) // never execute a request without logging it
	}
}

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

// A result holds the checker's findings for one run on one store.
type result struct {
	options
	took                           time.Duration
	keyCount, requests, faultCount int
	failovers, partitions          int // those that really happened
	// keys that are left unknown, for an operator to resolve
	rejected int
	exposed  int // keys that were first executed before the faults ended
	chains   int // redirect chains that were replayed to their end
	repeated int // fingerprint keys that executed more than once
	// requests that the proxy recovered by its own retry
	ownRetries int
	injected   map[string]int // injected faults, by name
	// failures that originated in the upstream, by stage
	stages         map[string]int
	found          [anomalyCount]int
	failed         [anomalyCount]int // those of found that fail the run
	excuses        excuseShares
	reconciliation reconciliation
	resending      resending
	reattaching    reattaching
	index          *indexCheck // nil if the store has no index
	saved          int         // number of histories saved
}

// check verifies the history of every key and saves a sample of the failing histories.
func (r *run) check(c *clients, events []event, index *indexCheck) (*result, error) {
	payments, err := r.readPayments()
	if err != nil {
		return nil, err
	}
	log, err := readLog(r.executionLog())
	if err != nil {
		return nil, err
	}

	v := r.newResult(events)
	v.index = index
	received := map[int][]execution{}
	for _, e := range append(log, r.gateway.log()...) {
		if e.stage != stageDone && e.stage != stageStream {
			v.stages[stageName(e.stage)]++
		}
		received[e.key] = append(received[e.key], e)
	}

	evidence := newEvidenceLog(c, events, r.forgets)
	for key, attempts := range c.attempts {
		op := c.operation(key)
		executions := slices.DeleteFunc(slices.Clone(received[key]), func(e execution) bool { return !e.executed() })
		h := &history{
			attempts: attempts, received: received[key], executions: executions, payments: payments[key], events: events,
			releases: r.only == release, fingerprint: op.fingerprint, reconciles: op.reconcile, resends: op.resend, patient: op.patient,
			replaysEarly: r.replaysEarly,
		}
		if op.resend {
			h.lackedEvidence = slices.ContainsFunc(attempts, func(a attempt) bool { return evidence.mayHaveClaimedWithout(op.inFlight, a) })
		}
		v.reattaching.add(h)
		if err := v.add(key, h); err != nil {
			return nil, err
		}
	}

	if v.saved > 0 || v.indexFailed() {
		err = r.saveLogs()
	}
	return v, err
}

func (r *run) newResult(events []event) *result {
	v := &result{options: r.options, took: time.Since(r.began), faultCount: len(events), injected: map[string]int{}, stages: map[string]int{}}
	v.ownRetries = r.ownRetries()
	for _, e := range events {
		v.injected[e.name]++
	}
	for _, s := range r.servers {
		v.failovers += s.failovers()
	}
	v.partitions = r.partitions
	return v
}

func stageName(stage string) string { return strings.ReplaceAll(stage, "-", " ") }

func count(n *int, condition bool) {
	if condition {
		*n++
	}
}

// tally counts a key by its final state. It reports whether the history is among the first ten of
// its kind in which a reconciling or resending route failed to resolve a key.
func (v *result) tally(h *history) (keep bool) {
	v.keyCount++
	v.requests += len(h.attempts)
	count(&v.rejected, h.last().rejected() || h.last().abandoned())
	count(&v.chains, h.last().hop > 0 && h.last().replay)
	count(&v.repeated, h.fingerprint && len(h.executions) > 1)
	count(&v.exposed, len(h.executions) > 0 && h.executions[0].at < h.faultsEnded())
	v.excuses.add(h)
	missed := v.reconciliation.missed
	unexplained := v.resending.unexplained
	if h.reconciles {
		v.reconciliation.add(h)
	}
	if h.resends {
		v.resending.add(h)
	}
	early := func(before, after int) bool { return before < after && after <= 10 }
	return early(missed, v.reconciliation.missed) || early(unexplained, v.resending.unexplained)
}

// add checks one key's history and adds the findings to the run's result.
func (v *result) add(key int, h *history) error {
	anomalies, keep := h.anomalies(), v.tally(h)
	for _, a := range anomalies {
		v.found[a]++
		if v.fails(a) && !h.tolerates(a) {
			v.failed[a]++
			keep = keep || v.failed[a] <= 10
		}
		keep = keep || v.atMostOnce() && !v.forgets && v.found[a] <= 10
	}
	if !keep {
		return nil
	}
	v.saved++
	if err := os.MkdirAll(v.artifactDir(), 0o755); err != nil {
		return err
	}
	name := filepath.Join(v.artifactDir(), fmt.Sprintf("key-%d", key))
	text := fmt.Appendf(nil, "key %d, from %v: %q\n%v", key, time.Unix(0, h.attempts[0].begin).UTC(), anomalies, h)
	err := os.WriteFile(name+".txt", text, 0o600)
	if h.fingerprint || h.reconciles || h.resends {
		// skip the visualization, because the model doesn't support keys that become free again
		return err
	}
	for i, hop := range h.hops() {
		_, info := porcupine.CheckOperationsVerbose(model(), hop.operations(), time.Minute)
		err = errors.Join(err, porcupine.VisualizePath(model(), info, fmt.Sprintf("%s-hop-%d.html", name, i)))
	}
	return err
}

// saveLogs copies the logs of all processes to the artifact directory.
func (r *run) saveLogs() error {
	err := os.MkdirAll(r.artifactDir(), 0o755)
	for _, p := range r.processes {
		err = errors.Join(err, os.WriteFile(filepath.Join(r.artifactDir(), p.name+".log"), []byte(p.log().String()), 0o600))
	}
	return err
}

// artifactDir returns the directory for the histories and logs of a failed run.
func (o options) artifactDir() string {
	return filepath.Join(".cache", "chaos", fmt.Sprintf("%s-%d", o.name, o.seed))
}

func (v *result) String() string {
	var found []string
	for a := range anomalyCount {
		text := fmt.Sprintf("%d %v", v.found[a], a)
		if expected := v.found[a] - v.failed[a]; expected > 0 {
			text += fmt.Sprintf(" (%d expected for this store)", expected)
		}
		found = append(found, text)
	}
	summary := strings.Join(found, ", ")
	summary += fmt.Sprintf("\n  %d requests recovered by the proxy's own retry, %d got the gateway's 502 while the upstream was down",
		v.ownRetries, v.stages[stageName(stageNoBackend)])
	summary += "\n  " + v.reattaching.String()
	if v.reconciliation.keys > 0 {
		summary += "\n  " + v.reconciliation.String()
	}
	if v.resending.keys > 0 {
		summary += "\n  " + v.resending.String()
	}
	if v.index != nil {
		summary += "\n  " + v.index.String()
	}
	summary += "\n  " + v.excuses.String()
	if v.multiServer() {
		summary += fmt.Sprintf("\n  %d failovers, %d partitions, %d keys executed before the faults ended", v.failovers, v.partitions, v.exposed)
	}
	summary += "\n  faults: " + formatCounts(v.injected)
	return fmt.Sprintf("%s: %d keys (%d completed redirect chains, %d expired fingerprints), %d requests, %d faults in %v:\n  %s left unknown, %s executed twice\n  %s",
		v.name, v.keyCount, v.chains, v.repeated, v.requests, v.faultCount, v.took.Round(time.Second), v.share(v.rejected), v.share(v.found[executedTwice]), summary)
}

// share formats a number of keys together with its percentage of all keys.
func (v *result) share(n int) string {
	return fmt.Sprintf("%d (%.3f%%)", n, 100*float64(n)/float64(max(v.keyCount, 1)))
}

// inconclusive returns an error if the run did not exercise what it is meant to test.
func (v *result) inconclusive() error {
	// In a smaller run, faults may have disrupted all redirect chains and fingerprint keys.
	const enoughKeys = 1000
	// A shorter run may not include a fault that loses data.
	const enoughFaults = 150
	switch {
	case v.rejected == v.keyCount || v.faultCount == 0:
		return errors.New("inconclusive run: no key got a response, or no fault was injected; increase -time")
	case v.ha != nil && v.storeFault == "" && (v.failovers == 0 || v.partitions == 0):
		return errors.New("inconclusive run: no replica was promoted, or no partition dropped a packet")
	case v.only == "" && v.atMostOnce() && v.keyCount-v.rejected >= enoughKeys && (v.chains == 0 || v.repeated == 0):
		return errors.New("no redirect chain completed, or no fingerprint key expired")
	case v.only == resend && v.forgets && v.faultCount >= enoughFaults && v.found[forgotten] == 0:
		return errors.New("inconclusive run: the store never lost a record")
	default:
		return nil
	}
}

// err returns the reason why the run failed, or nil if it passed.
func (v *result) err() error {
	err := v.inconclusive()
	if v.indexFailed() {
		err = errors.Join(err, fmt.Errorf("%v; see the logs in %s", v.index, v.artifactDir()))
	}
	for a := range anomalyCount {
		if v.failed[a] > 0 {
			err = errors.Join(err, fmt.Errorf("%d keys are %v; see the histories, visualizations and logs in %s", v.failed[a], a, v.artifactDir()))
		}
	}
	return errors.Join(err, v.reconciliation.err(), v.resending.err(), v.ownRetryErr(), v.reattachErr())
}
