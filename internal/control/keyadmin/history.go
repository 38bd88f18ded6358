package keyadmin

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"idemproxy/internal/control/roster"
	"idemproxy/internal/dedup"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/rejection"
	"idemproxy/internal/store/driver"
)

// A History holds the log lines about each key.
type History map[driver.ID][]*logLine

// A logLine is the log entry of a request or of an operator's action.
type logLine struct {
	Time, At                   time.Time
	ID                         driver.ID `json:"key_hash"`
	Route, Outcome, Code       string
	Unknown, Reconcile, Action string
	State                      dedup.KeyState
	Status                     int
	Window                     float64 // in seconds
	ClientGone                 bool    `json:"client_gone"`
	Method, Path, Reference    string
	RequestID                  string `json:"request_id"`
	Msg, Run                   string
	Checkpoint                 int
	Log                        string // the actual line, in the files of Docker's json-file driver

	rule *policy.Rule
}

// ReadLog reads the proxy's JSON log. It ignores prefixes, and lines that name no key and show nothing about the
// log's completeness. If some lines are unusable, it returns the results of the others together with an error.
func ReadLog(r io.Reader, routes []policy.Rule) (History, *roster.Log, error) {
	history, log, unusable := History{}, &roster.Log{}, 0
	var first error
	lines := bufio.NewScanner(r)
	lines.Buffer(nil, 1<<30) // other programs' lines can be long
	for n := 1; lines.Scan(); n++ {
		text := lines.Text()
		if !strings.Contains(text, "key_hash") && !strings.Contains(text, roster.CheckpointMessage) && !strings.Contains(text, roster.DroppedMessage) {
			continue
		}
		l, err := parseLine(text)
		if err == nil {
			log.Add(l.Msg, l.Time, l.Run, l.Checkpoint)
			err = history.add(l, routes)
		}
		if err != nil {
			unusable, first = unusable+1, cmp.Or(first, fmt.Errorf("line %d: %w", n, err))
		}
	}
	if first != nil {
		first = fmt.Errorf("unusable lines: %d, whose keys may be missing; the first is %w", unusable, first)
	}
	return history, log, errors.Join(lines.Err(), first)
}

// logPrefix matches what kubectl, docker, a container runtime, or syslog put before a line. Other text may
// be a service's own message that quotes a client's JSON.
var logPrefix = regexp.MustCompile(`^(\[[^]]*\] |\S+ +\| |[^{="]* idemproxy(\[\d+\])?: )?(\d{4}-\S+ (std(out|err) F )?)?$`)

func parseLine(text string) (*logLine, error) {
	var l logLine
	start := max(0, strings.IndexByte(text, '{'))
	if !logPrefix.MatchString(text[:start]) {
		return nil, errors.New("unknown text before the JSON; log.format must be json, and any other prefix must be removed")
	}
	if err := json.Unmarshal([]byte(text[start:]), &l); err != nil {
		return nil, fmt.Errorf("invalid JSON: %w", err)
	}
	if l.Log != "" {
		return parseLine(l.Log)
	}
	_, err := ParseKeyHash(string(l.ID))
	needsKey := l.Msg != roster.CheckpointMessage && l.Msg != roster.DroppedMessage
	if badKey := needsKey && err != nil; badKey || l.Time.IsZero() {
		return nil, errors.New("no valid time and key_hash; log.format must be json")
	}
	return &l, nil
}

func (h History) add(l *logLine, routes []policy.Rule) error {
	i := slices.IndexFunc(routes, func(r policy.Rule) bool { return r.Name == l.Route })
	if i >= 0 {
		l.rule, l.Time = &routes[i], cmp.Or(l.At, l.Time) // an action is logged seconds after it happened
		h[l.ID] = append(h[l.ID], l)
	} else if l.Route != "" {
		return fmt.Errorf("route %q is not in the configuration", l.Route)
	}
	return nil
}

// Entries returns the entries of the keys that should still be completed or held.
func (h History) Entries() (entries []driver.Entry) {
	for id, lines := range h {
		l := decisiveLine(lines)
		if l == nil {
			continue
		}
		if left := l.lifetime() - max(0, time.Since(l.Time)); left > 0 {
			e := l.entry()
			e.ID, e.TTL = id, left
			entries = append(entries, e)
		}
	}
	return entries
}

// entry returns the entry for l's state, without ID and TTL.
func (l *logLine) entry() driver.Entry {
	record, r := dedup.Record{Route: l.Route, Time: l.Time}, l.rule
	// A webhook's record has nothing but its status, so the line has all of it. Its sender would keep retrying after a 409.
	comparesNothing := !r.Fingerprint.Enabled && len(r.ReplayScopeHeaders) == 0
	if succeeded := l.State == dedup.KeyCompleted && l.Status/100 == 2; succeeded && comparesNothing && r.RecordResponse == policy.RecordStatus {
		record.Status = l.Status
		return driver.Entry{State: driver.Recorded, Token: driver.NewToken(), Data: record.Encode()}
	}
	record.Request = policy.RequestInfo{Method: l.Method, Path: l.Path, RequestID: l.RequestID, Reference: l.Reference}
	return dedup.RestoredEntry(record, l.State, l.retention())
}

// decisiveLine returns the line that gave a key its last state, with State set, or nil if the key is free.
//
// A request that released the key changes nothing. If the key had an earlier result, the request
// could claim it only because the store had already forgotten it.
func decisiveLine(lines []*logLine) (last *logLine) {
	slices.SortStableFunc(lines, func(a, b *logLine) int { return a.Time.Compare(b.Time) })
	for _, l := range lines {
		switch state, caused := l.finding(); {
		case state == "":
		case state == dedup.KeyFree:
			// Compare the states, in case the operator's clock is ahead and last is the retry that followed.
			if last != nil && last.State == l.State {
				last = nil
			}
		case last == nil || l.Time.Sub(last.Time) > last.lifetime():
			last, l.State = l, state
		case caused:
			last, l.State, l.Window = l, state, cmp.Or(l.Window, last.Window) // an action has no window
		}
	}
	return last
}

// finding returns the state in which l shows the key, if any, and whether l caused that state. A retry
// only finds a state, but it is the only trace of a request whose instance crashed.
func (l *logLine) finding() (state dedup.KeyState, caused bool) {
	switch {
	case !isRestored(l.rule), l.rule.OnUnknownOutcome == policy.UnknownRelease && l.showsUnknown():
		return "", false
	case l.Action == ActionPurge, l.Outcome == string(NotExecuted):
		return dedup.KeyFree, true
	case l.Outcome == "failed" && l.Unknown != "":
		return dedup.KeyUnknown, true
	case l.Outcome == "executed", l.Reconcile == "found":
		return dedup.KeyCompleted, true
	case l.Code == string(rejection.OutcomeUnknown):
		return dedup.KeyUnknown, false
	case l.Outcome == "replayed", l.Code == string(rejection.ResponseNotStored):
		return dedup.KeyCompleted, false
	}
	return "", false
}

func (l *logLine) showsUnknown() bool {
	return l.Outcome == "failed" || l.Code == string(rejection.OutcomeUnknown)
}

// isRestored reports whether the rule's keys need restoring. With resend, the service still recognizes them.
func isRestored(r *policy.Rule) bool { return r.OnUnknownOutcome != policy.UnknownResend }

// RestoreHorizon returns how far back a log must reach to have every completed key of the routes.
func RestoreHorizon(routes []policy.Rule) (longest time.Duration) {
	for i := range routes {
		if r := &routes[i]; r.Mode == policy.ModeEnforce && isRestored(r) {
			longest = max(longest, r.TTL)
		}
	}
	return longest
}

// retention returns the TTLs of l's key.
func (l *logLine) retention() policy.Operation {
	return l.rule.Retention(time.Duration(l.Window * float64(time.Second)))
}

// lifetime returns how long the key stays in l.State.
func (l *logLine) lifetime() time.Duration {
	switch op := l.retention(); {
	case l.State == dedup.KeyUnknown:
		return op.UnknownTTL
	case dedup.PreservesRequest(l.Status):
		// The log does not link a redirect to its hops, so the redirect must outlive any hop.
		return op.UnknownTTL + op.UndeliveredTTL
	case l.ClientGone:
		return op.UndeliveredTTL
	default:
		return op.TTL
	}
}
