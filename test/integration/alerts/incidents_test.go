package alerts

import (
	"maps"
	"slices"
	"testing"
	"time"
)

// An incident describes what each instance reports while something is wrong, and which alerts must
// follow. The names of series omit the "idemproxy_" prefix.
type incident struct {
	name           string
	healthy        []string // counters that a request normally increments
	failing        []string // counters that a request increments during the incident
	gauges         []string // 1 during the incident, and otherwise 0
	constants      []string // always 1
	failsOnce      bool     // only the incident's first request fails
	stopsInstances bool
	recurs         bool // requests fail only in the first minute of every five
	// On a quiet site, a restart leaves two minutes without a failed request. An alert that has
	// only a window of that length then ends, and fires again because the incident goes on. A
	// longer window would make more incidents page after their end.
	repeatsIfQuiet bool

	want wants // any other alert must stay silent
}

// wants holds a timing for each alert.
type wants map[string]timing

// A timing says when an alert must fire. It must do so once, and until its incident is over.
type timing struct {
	from   time.Duration // the shortest of the durations that fires the alert
	begins time.Duration // at the latest, after the incident has begun
	ends   time.Duration // at the latest, after the incident has ended
}

const (
	minute = time.Minute

	executed = `requests_total{route="pay",outcome="executed"}`
	failed   = `requests_total{route="pay",outcome="failed"}`
	rejected = `requests_total{route="pay",outcome="rejected"}`

	resets     = `unknown_outcomes_total{route="pay",cause="reset"}`
	unresolved = `unresolved_keys{route="pay"}`
	forwards   = `forwards_unknown_retries{route="pay"}`

	claims       = `store_duration_seconds_count{op="claim"}`
	failedClaims = `store_failures_total{op="claim"}`
	storeWaits   = `waits_total{route="pay",reason="store",result="gave_up"}`
)

func rejects(reason string) string { return `rejects_total{route="pay",reason="` + reason + `"}` }

var incidents = []incident{
	{
		name:           "no instance runs",
		constants:      []string{"build_info"},
		stopsInstances: true,
		want:           wants{"IdemproxyNoInstances": {from: 20 * minute, begins: 3 * minute, ends: 0}},
	},
	{
		name:    "the upstream is down",
		healthy: []string{executed},
		failing: []string{rejects("upstream_unreachable")},
		want:    wants{"IdemproxyUpstreamDown": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute}},
	},
	{
		name:    "the store is down",
		healthy: []string{claims},
		failing: []string{claims, failedClaims, storeWaits, rejects("store_unavailable")},
		gauges:  []string{"store_unavailable"},
		want:    wants{"IdemproxyStoreDown": {from: 2 * minute, begins: 2 * minute, ends: 2 * minute}},
	},
	{
		name:           "claims fail although the store passes its probe",
		repeatsIfQuiet: true,
		healthy:        []string{claims},
		failing:        []string{claims, failedClaims, storeWaits, rejects("store_unavailable")},
		want: wants{
			"IdemproxyStoreDown":     {from: 20 * minute, begins: 4 * minute, ends: 2 * minute},
			"IdemproxyStoreDegraded": {from: 20 * minute, begins: 11 * minute, ends: 5 * minute},
		},
	},
	{
		name:    "the upstream resets connections",
		healthy: []string{executed},
		failing: []string{failed, resets},
		gauges:  []string{unresolved},
		want: wants{
			"IdemproxyManyUnknownOutcomes": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute},
			"IdemproxyUnknownOutcome":      {begins: interval, ends: 5 * minute},
		},
	},
	{
		name:      "one payment is unresolved",
		healthy:   []string{executed},
		failing:   []string{failed, resets},
		gauges:    []string{unresolved},
		failsOnce: true,
		want:      wants{"IdemproxyUnknownOutcome": {begins: interval, ends: 5 * minute}},
	},
	{
		name:    "retries get outcome_unknown, or leases are lost",
		failing: []string{`conflicts_total{route="pay",reason="outcome_unknown"}`, `lost_leases_total{route="pay"}`},
		want:    wants{"IdemproxyUnknownOutcome": {begins: interval, ends: 5 * minute}},
	},
	{
		name:      "requests time out on a release route",
		healthy:   []string{executed},
		failing:   []string{failed, `unknown_outcomes_total{route="pay",cause="timeout"}`},
		constants: []string{forwards},
		want:      wants{"IdemproxyResponseTimeouts": {begins: interval, ends: 15 * minute}},
	},
	{
		name:           "the proxy is overloaded",
		repeatsIfQuiet: true,
		failing:        []string{rejects("overloaded")},
		want:           wants{"IdemproxyOverloaded": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute}},
	},
	{
		name:           "clients give up in the backlog",
		repeatsIfQuiet: true,
		healthy:        []string{executed},
		failing:        []string{rejected, `waits_total{route="pay",reason="backlog",result="gave_up"}`},
		want:           wants{"IdemproxyOverloaded": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute}},
	},
	{
		name:    "tokens can't be verified",
		failing: []string{rejects("identity_unavailable")},
		want:    wants{"IdemproxyAuthUnavailable": {from: 20 * minute, begins: 6 * minute, ends: 3 * minute}},
	},
	{
		name:    "replays can't be authorized",
		failing: []string{`replay_auths_total{route="pay",result="unavailable"}`},
		want:    wants{"IdemproxyAuthUnavailable": {from: 20 * minute, begins: 6 * minute, ends: 3 * minute}},
	},

	// Even the briefest of the remaining incidents leaves something to check or to repair.
	{
		name:   "a data loss is unacknowledged",
		gauges: []string{"store_data_loss_unacknowledged"},
		want:   wants{"IdemproxyStoreDataLoss": {begins: interval, ends: 3 * minute}},
	},
	{
		name:   "key settings have changed",
		gauges: []string{"key_settings_mismatches"},
		want:   wants{"IdemproxyKeySettingsChanged": {begins: interval, ends: 3 * minute}},
	},
	{
		name:    "Redis evicts keys",
		failing: []string{"store_evicted_keys_total"},
		want:    wants{"IdemproxyStoreEvictions": {begins: interval, ends: 15 * minute}},
	},
	{
		name:    "records are unreadable",
		failing: []string{rejects("record_unreadable")},
		want:    wants{"IdemproxyRecordsUnreadable": {begins: interval, ends: 10 * minute}},
	},
}

// TestIncidents checks that alerts begin and end with their incidents.
func TestIncidents(t *testing.T) {
	all := scenarios(incidents)
	for i, got := range evaluate(t, all) {
		s := all[i]
		t.Run(s.String(), func(t *testing.T) {
			for alert, want := range s.want {
				if durations[s.length] < want.from {
					continue
				}
				f, fired := got[alert]
				if !fired {
					t.Errorf("%s never fired", alert)
					continue
				}
				s.checkFiring(t, alert, f, want)
				delete(got, alert)
			}
			for alert, f := range got {
				t.Errorf("%s fired from %v to %v after the incident began, want silence", alert, f.first-start, f.last-start)
			}
		})
	}
}

// No single outage of a crash loop lasts long enough to page.
func TestRecurringIncidentsPage(t *testing.T) {
	alerts := []string{"IdemproxyUpstreamDown", "IdemproxyOverloaded", "IdemproxyManyUnknownOutcomes"}
	var all []scenario
	for _, failing := range [][]string{{rejects("upstream_unreachable")}, {rejects("overloaded")}, {failed, resets}} {
		in := incident{healthy: []string{executed}, failing: failing, recurs: true}
		all = append(all, scenario{incident: in, length: len(durations) - 1, gap: busy, instances: 3})
	}
	for i, got := range evaluate(t, all) {
		if f, fired := got[alerts[i]]; !fired || f.first > start+16*minute || f.wasInterrupted() {
			t.Errorf("%s: got %+v, want it to fire once, within 16 minutes of %v", alerts[i], f, start)
		}
	}
}

func (s scenario) checkFiring(t *testing.T, alert string, f firing, want timing) {
	t.Helper()
	t.Logf("%s began %v after the start, and last fired %v after the end", alert, f.first-start, f.last-s.end())
	if latest := min(want.begins, durations[s.length]); f.first < start || f.first > start+latest {
		t.Errorf("%s began %v after the start, want 0s to %v", alert, f.first-start, latest)
	}
	if f.last <= s.end()-interval || f.last > s.end()+want.ends {
		t.Errorf("%s last fired %v after the end, want %v to %v", alert, f.last-s.end(), -interval, want.ends)
	}
	mayRepeat := s.repeatsIfQuiet && s.gap == quiet && s.restart
	if f.wasInterrupted() && !mayRepeat {
		t.Errorf("%s ended and fired again, want it to fire once", alert)
	}
}

func TestEveryCriticalAlertHasAnIncident(t *testing.T) {
	var tested []string
	for _, in := range incidents {
		tested = slices.AppendSeq(tested, maps.Keys(in.want))
	}
	for alert, r := range readRules(t) {
		if r.isCritical() && !slices.Contains(tested, alert) {
			t.Errorf("no incident fires %s", alert)
		}
	}
}
