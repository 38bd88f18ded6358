package alerts

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// All scenarios share one timeline, in Prometheus's simulated time.
const (
	// lag is the time from a scrape to the next evaluation. Without it, a window would begin
	// exactly at a sample, which Prometheus 2 includes and Prometheus 3 leaves out.
	lag = 5 * time.Second
	// start is when each incident begins, which is between two scrapes.
	start = 4*time.Minute + 5*time.Second
	// horizon leaves time for the slowest alert to end after the longest incident.
	horizon = 41 * time.Minute
)

// intervals are the times between scrapes, and between evaluations of the rules: that of the
// runbook, that of the chart, and Prometheus's default.
var intervals = []time.Duration{shortestInterval, 30 * time.Second, time.Minute}

const shortestInterval = 15 * time.Second

// A disruption keeps Prometheus from scraping any instance.
type disruption struct {
	name  string
	after time.Duration // since the start of the incident
	// Unless the instances restart, Prometheus misses only their next scrape. A restart resets the
	// counters, and even a quiet site misses a request during it.
	restarts     bool
	renames      bool // the instances come back under new names, as pods do
	followsBrief bool // is also tested after a brief incident
}

const restartTime = 45 * time.Second

// disruptions come while an alert is pending or firing, or after a brief incident.
var disruptions = []disruption{
	{name: "undisturbed", after: horizon, followsBrief: true},
	{name: "early missed scrape", after: 3 * time.Minute},
	{name: "late missed scrape", after: 7 * time.Minute},
	{name: "new pods", after: 7*time.Minute + 15*time.Second, restarts: true, renames: true},
	{name: "restart", after: 9*time.Minute + 40*time.Second, restarts: true, followsBrief: true},
}

// The time between two requests on each kind of site.
const (
	quiet = time.Minute
	busy  = 200 * time.Millisecond
)

// durations are the lengths of the incidents.
var durations = [...]time.Duration{30 * time.Second, 2 * time.Minute, 20 * time.Minute}

// A scenario is an incident at one site.
type scenario struct {
	incident
	length    int           // index into durations
	gap       time.Duration // between two requests, which go to the instances in turn
	instances int
	interval  time.Duration // see intervals

	disruption disruption
}

// scenarios returns every combination of the incidents with a length, a site, and a disruption.
func scenarios(incidents []incident, interval time.Duration) (all []scenario) {
	for _, in := range incidents {
		for length := range durations {
			for _, gap := range []time.Duration{quiet, busy} {
				for _, instances := range []int{1, 3} {
					for _, d := range disruptions {
						all = append(all, scenario{in, length, gap, instances, interval, d})
					}
				}
			}
		}
	}
	return slices.DeleteFunc(all, scenario.isNeedless)
}

// isNeedless reports whether s would only slow the test down. An incident can pass unseen between
// two scrapes, and most disruptions can affect only a lasting one.
func (s scenario) isNeedless() bool {
	isBrief := s.length < len(durations)-1
	return durations[s.length] <= s.interval || isBrief && !s.disruption.followsBrief
}

func (s scenario) String() string {
	return fmt.Sprintf("%s/%v,gap=%v,instances=%d,%s", s.name, durations[s.length], s.gap, s.instances, s.disruption.name)
}

func (s scenario) end() time.Duration { return start + durations[s.length] }

func (s scenario) isOngoing(at time.Duration) bool { return start <= at && at < s.end() }

func (s scenario) isDown(at time.Duration) bool {
	restarting := s.disruption.restarts && s.disruption.isWithin(at, restartTime)
	return restarting || s.stopsInstances && s.isOngoing(at)
}

func (s scenario) missesScrape(at time.Duration) bool {
	return s.isDown(at) || !s.disruption.restarts && s.disruption.isWithin(at, s.interval)
}

// isWithin reports whether the disruption began less than length before the given time.
func (d disruption) isWithin(at, length time.Duration) bool {
	return start+d.after <= at && at < start+d.after+length
}

// A series is an entry of promtool's input_series.
type series struct {
	Series string `json:"series"`
	Values string `json:"values"`
}

// input returns the series that Prometheus scrapes from the scenario's instances.
func (s scenario) input(job string) (all []series) {
	for instance := range s.instances {
		for name, values := range s.scrape(instance) {
			metric, labels, _ := strings.Cut(strings.TrimSuffix(name, "}"), "{")
			for run, text := range s.runs(values) {
				name := fmt.Sprintf(`idemproxy_%s{job=%q,instance="%d-%d",%s}`, metric, job, instance, run, labels)
				all = append(all, series{name, text})
			}
		}
	}
	return all
}

// runs returns the values of an instance's series in promtool's notation, once for each name that
// the instance has.
func (s scenario) runs(values []string) []string {
	if !s.disruption.renames {
		return []string{strings.Join(values, " ")}
	}
	scrapes := int((start + s.disruption.after + restartTime) / s.interval) // of the first name
	pause := fmt.Sprintf("_x%d ", scrapes*int(s.interval/lag))
	return []string{strings.Join(values[:scrapes], " ") + " stale", pause + strings.Join(values[scrapes:], " ")}
}

// scrape returns the values of one instance's series, one for each scrape.
func (s scenario) scrape(instance int) map[string][]string {
	names := slices.Concat(s.healthy, s.failing, s.gauges, s.constants)
	slices.Sort(names)
	names = slices.Compact(names)

	values := make(map[string][]string)
	counters := make(map[string]int)
	// The first instance gets a request just as the incident begins.
	turn := s.gap * time.Duration(s.instances)
	request := (start + s.gap*time.Duration(instance)) % turn
	skipped := fmt.Sprintf("_x%d ", s.interval/lag-1) // the steps between two scrapes
	for now := s.interval - lag; now <= horizon; now += s.interval {
		for ; request <= now; request += turn {
			for _, name := range s.countedAt(request) {
				counters[name]++
			}
		}
		if s.isDown(now) {
			clear(counters)
		}

		for _, name := range names {
			value := strconv.Itoa(counters[name])
			switch {
			case s.missesScrape(now):
				value = "stale"
			case slices.Contains(s.constants, name), slices.Contains(s.gauges, name) && s.isOngoing(now):
				value = "1"
			}
			values[name] = append(values[name], skipped+value)
		}
	}
	return values
}

// countedAt returns the counters that a request increments if it arrives at the given time.
func (s scenario) countedAt(at time.Duration) []string {
	switch {
	case s.isDown(at):
		return nil
	case s.recurs && (at-start)%(5*time.Minute) >= time.Minute:
		return s.healthy
	case at == start, s.isOngoing(at) && !s.failsOnce:
		return s.failing
	default:
		return s.healthy
	}
}
