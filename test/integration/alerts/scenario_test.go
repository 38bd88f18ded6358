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
	// interval is the time between scrapes, and between evaluations of the rules.
	interval = 15 * time.Second
	// lag is the time from a scrape to the next evaluation. Without it, a window would begin
	// exactly at a sample, which only some versions of Prometheus include.
	lag = 5 * time.Second
	// start is when each incident begins, which is between two scrapes.
	start = 4*time.Minute + 5*time.Second
	// A restart comes after a brief incident, and in the middle of a lasting one. Even a quiet site
	// misses a request during it.
	restartBegins = start + 9*time.Minute + 40*time.Second
	restartEnds   = restartBegins + 45*time.Second
	// horizon leaves time for the slowest alert to end after the longest incident.
	horizon = 40 * time.Minute
)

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
	restart   bool // all instances stop together, and start again with counters of zero
}

// scenarios returns every combination of the incidents with a length and a site.
func scenarios(incidents []incident) (all []scenario) {
	for _, in := range incidents {
		for length := range durations {
			for _, gap := range []time.Duration{quiet, busy} {
				for _, instances := range []int{1, 3} {
					all = append(all, scenario{in, length, gap, instances, false}, scenario{in, length, gap, instances, true})
				}
			}
		}
	}
	return all
}

func (s scenario) String() string {
	return fmt.Sprintf("%s/%v,gap=%v,instances=%d,restart=%t", s.name, durations[s.length], s.gap, s.instances, s.restart)
}

func (s scenario) end() time.Duration { return start + durations[s.length] }

func (s scenario) isOngoing(at time.Duration) bool { return start <= at && at < s.end() }

func (s scenario) isDown(at time.Duration) bool {
	restarting := s.restart && restartBegins <= at && at < restartEnds
	return restarting || s.stopsInstances && s.isOngoing(at)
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
			all = append(all, series{
				Series: fmt.Sprintf(`idemproxy_%s{job=%q,instance="%d",%s}`, metric, job, instance, labels),
				Values: strings.Join(values, " "),
			})
		}
	}
	return all
}

// scrape returns the values of one instance's series, one for each multiple of lag.
func (s scenario) scrape(instance int) map[string][]string {
	names := slices.Concat(s.healthy, s.failing, s.gauges, s.constants)
	slices.Sort(names)
	names = slices.Compact(names)

	values := make(map[string][]string)
	counters := make(map[string]int)
	// The first instance gets a request just as the incident begins.
	turn := s.gap * time.Duration(s.instances)
	request := (start + s.gap*time.Duration(instance)) % turn
	for now := interval - lag; now <= horizon; now += interval {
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
			case s.isDown(now):
				value = "stale"
			case slices.Contains(s.constants, name), slices.Contains(s.gauges, name) && s.isOngoing(now):
				value = "1"
			}
			values[name] = append(values[name], "_", "_", value) // a scrape is every third step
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
