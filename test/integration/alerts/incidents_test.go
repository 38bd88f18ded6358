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

	want wants // any other alert must stay silent
}

// wants holds a timing for each alert.
type wants map[string]timing

// A timing says when an alert must fire. It must do so once, and until its incident is over.
type timing struct {
	from   time.Duration // the shortest of the durations that fires the alert
	begins time.Duration // at the latest, after the incident has begun
	ends   time.Duration // at the latest, after the incident has ended
	// missCosts is how much later a pending alert begins if scrapes are a minute apart and one is
	// missed. A longer window would avoid that, but make brief incidents page.
	missCosts time.Duration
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
		want:    wants{"IdemproxyStoreDown": {from: 2 * minute, begins: 2 * minute, ends: 4 * minute}},
	},
	{
		name:    "claims fail although the store passes its probe",
		healthy: []string{claims},
		failing: []string{claims, failedClaims, storeWaits, rejects("store_unavailable")},
		want: wants{
			"IdemproxyStoreDown":     {from: 20 * minute, begins: 4 * minute, ends: 4 * minute, missCosts: 3 * minute},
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
			"IdemproxyUnknownOutcome":      {begins: shortestInterval, ends: 5 * minute},
		},
	},
	{
		name:      "one payment is unresolved",
		healthy:   []string{executed},
		failing:   []string{failed, resets},
		gauges:    []string{unresolved},
		failsOnce: true,
		want:      wants{"IdemproxyUnknownOutcome": {begins: shortestInterval, ends: 5 * minute}},
	},
	{
		name:    "retries get outcome_unknown, or leases are lost",
		failing: []string{`conflicts_total{route="pay",reason="outcome_unknown"}`, `lost_leases_total{route="pay"}`},
		want:    wants{"IdemproxyUnknownOutcome": {begins: shortestInterval, ends: 5 * minute}},
	},
	{
		name:      "requests time out on a release route",
		healthy:   []string{executed},
		failing:   []string{failed, `unknown_outcomes_total{route="pay",cause="timeout"}`},
		constants: []string{forwards},
		want:      wants{"IdemproxyResponseTimeouts": {begins: shortestInterval, ends: 15 * minute}},
	},
	{
		name:    "the proxy is overloaded",
		failing: []string{rejects("overloaded")},
		want:    wants{"IdemproxyOverloaded": {from: 20 * minute, begins: 6 * minute, ends: 7 * minute}},
	},
	{
		name:    "clients give up in the backlog",
		healthy: []string{executed},
		failing: []string{rejected, `waits_total{route="pay",reason="backlog",result="gave_up"}`},
		want:    wants{"IdemproxyOverloaded": {from: 20 * minute, begins: 6 * minute, ends: 7 * minute}},
	},
	{
		name:      "the buffer memory is full",
		gauges:    []string{"buffered_bytes"},
		constants: []string{"max_buffered_bytes"},
		want:      wants{"IdemproxyOverloaded": {from: 20 * minute, begins: 6 * minute, ends: 7 * minute}},
	},
	{
		name:    "tokens can't be verified",
		failing: []string{rejects("identity_unavailable")},
		want:    wants{"IdemproxyAuthUnavailable": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute}},
	},
	{
		name:    "replays can't be authorized",
		failing: []string{`replay_auths_total{route="pay",result="unavailable"}`},
		want:    wants{"IdemproxyAuthUnavailable": {from: 20 * minute, begins: 6 * minute, ends: 5 * minute}},
	},

	// Even the briefest of the remaining incidents leaves something to check or to repair.
	{
		name:   "a data loss is unacknowledged",
		gauges: []string{"store_data_loss_unacknowledged"},
		want:   wants{"IdemproxyStoreDataLoss": {begins: shortestInterval, ends: 3 * minute}},
	},
	{
		name:   "key settings have changed",
		gauges: []string{"key_settings_mismatches"},
		want:   wants{"IdemproxyKeySettingsChanged": {begins: shortestInterval, ends: 3 * minute}},
	},
	{
		name:    "Redis evicts keys",
		failing: []string{"store_evicted_keys_total"},
		want:    wants{"IdemproxyStoreEvictions": {begins: shortestInterval, ends: 15 * minute}},
	},
	{
		name:    "records are unreadable",
		failing: []string{rejects("record_unreadable")},
		want:    wants{"IdemproxyRecordsUnreadable": {begins: shortestInterval, ends: 10 * minute}},
	},
}

// TestIncidents checks that alerts begin and end with their incidents.
func TestIncidents(t *testing.T) {
	forEachInterval(t, func(t *testing.T, interval time.Duration) {
		all := scenarios(incidents, interval)
		for i, got := range evaluate(t, all) {
			t.Run(all[i].String(), func(t *testing.T) { all[i].check(t, got) })
		}
	})
}

// No single outage of a crash loop lasts long enough to page.
func TestRecurringIncidentsPage(t *testing.T) {
	alerts := []string{"IdemproxyUpstreamDown", "IdemproxyOverloaded", "IdemproxyManyUnknownOutcomes"}
	forEachInterval(t, func(t *testing.T, interval time.Duration) {
		var all []scenario
		for _, failing := range [][]string{{rejects("upstream_unreachable")}, {rejects("overloaded")}, {failed, resets}} {
			all = append(all, scenario{
				healthy: []string{executed}, failing: failing, recurs: true,
				length: len(durations) - 1, gap: busy, instances: 3, interval: interval, disruption: disruptions[0],
			})
		}
		for i, got := range evaluate(t, all) {
			if f, fired := got[alerts[i]]; !fired || f.first > start+16*minute || f.wasInterrupted(interval) {
				t.Errorf("%s: got %+v, want it to fire once, within 16 minutes of %v", alerts[i], f, start)
			}
		}
	})
}

func forEachInterval(t *testing.T, test func(*testing.T, time.Duration)) {
	for _, interval := range intervals {
		t.Run(interval.String(), func(t *testing.T) {
			t.Parallel()
			test(t, interval)
		})
	}
}

func (s scenario) check(t *testing.T, got map[string]firing) {
	t.Helper()
	for alert, want := range s.want {
		if durations[s.length] < want.from {
			continue
		}
		f, fired := got[alert]
		endsTooSoon := want.from > 0 && durations[s.length] < want.begins+s.slack()
		switch {
		case fired:
			s.checkFiring(t, alert, f, want)
		case !endsTooSoon:
			t.Errorf("%s never fired", alert)
		}
		delete(got, alert)
	}
	for alert, f := range got {
		t.Errorf("%s fired from %v to %v after the incident began, want silence", alert, f.first-start, f.last-start)
	}
}

// slack is the time that a longer interval adds to a timing, for one scrape and one evaluation.
func (s scenario) slack() time.Duration { return 2 * (s.interval - shortestInterval) }

func (s scenario) checkFiring(t *testing.T, alert string, f firing, want timing) {
	t.Helper()
	t.Logf("%s began %v after the start, and last fired %v after the end", alert, f.first-start, f.last-s.end())
	if s.interval == minute && s.disruption.after < want.begins {
		want.begins += want.missCosts
	}
	if latest := min(want.begins, durations[s.length]) + s.slack(); f.first < start || f.first > start+latest {
		t.Errorf("%s began %v after the start, want 0s to %v", alert, f.first-start, latest)
	}
	if latest := want.ends + s.slack(); f.last <= s.end()-s.interval || f.last > s.end()+latest {
		t.Errorf("%s last fired %v after the end, want %v to %v", alert, f.last-s.end(), -s.interval, latest)
	}
	if f.wasInterrupted(s.interval) {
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
