package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"
)

// routeFeatures returns the features whose cost depends on the number of routes.
func routeFeatures() []feature {
	byHost := func(n int) string { return hostRoutes(n, "") }
	return []feature{
		{"metrics", "`/metrics`", 100, "routes", "a tenth of the routes, ten times", perRoute(scrape)},
		{"status", "Poll of the status page", 100, "routes", "a tenth of the routes, ten times", perRoute(poll)},
		{"routing", "Request for the last route", 100, "routes", "one route", lastRoute},
		{"memory", "Peak memory with the status page open", 100, "routes", "one route", peakMemory(byHost, poll)},
		{"memory-shared", "The same, if all routes share their keys", 100, "routes", "one route", peakMemory(pathRoutes, poll)},
		{"memory-metrics", "Peak memory with scrapes", 100, "routes", "one route", peakMemory(byHost, scrape)},
	}
}

// hostRoutes returns n routes with the same path, one for each host. The settings are added to each
// route.
func hostRoutes(n int, settings string) string {
	var routes strings.Builder
	for i := range n {
		fmt.Fprintf(&routes, "\n- {name: shop%d, host: shop%[1]d.example, path: /pay, scope_by_route: true, %s}", i, settings)
	}
	return routes.String()
}

// created is an upstream that responds with minimal JSON.
func created(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprint(w, `{"id":"pay_1"}`)
}

// perRoute compares one call of do with ten calls on an instance that has a tenth of the routes.
func perRoute(do func(*instance) error) func(*lab, int) (result, error) {
	return func(l *lab, size int) (result, error) {
		upstream := l.upstream(created)
		all, err := l.serve(upstream, "type: memory", hostRoutes(size, ""))
		if err != nil {
			return result{}, err
		}
		tenth, err := l.serve(upstream, "type: memory", hostRoutes(max(1, size/10), ""))
		if err != nil {
			return result{}, err
		}
		r, err := l.compare(2, func() error { return do(all) }, func() error { return do(tenth) })
		r.baseline *= 10
		return r, err
	}
}

func scrape(in *instance) error {
	_, _, err := in.send(http.StatusOK, "GET", in.admin+"/metrics", "")
	return err
}

// poll makes the calls that an open status page repeats.
func poll(in *instance) error {
	for _, path := range []string{"/api/status", "/api/traffic?after=0", "/api/keys?limit=1000&state=unknown"} {
		if _, err := in.call(http.StatusOK, "GET", path); err != nil {
			return err
		}
	}
	return nil
}

// peakMemory compares the peak resident memory after five calls of do with that for one route.
func peakMemory(routes func(n int) string, do func(*instance) error) func(*lab, int) (result, error) {
	return func(l *lab, size int) (result, error) {
		var mib [2]float64
		for i, n := range []int{size, 1} {
			in, err := l.serve(l.upstream(created), "type: memory", routes(n))
			if err != nil {
				return result{}, err
			}
			for range 5 {
				if err := do(in); err != nil {
					return result{}, err
				}
			}
			if mib[i], err = in.Memory("VmHWM"); err != nil {
				return result{}, err
			}
		}
		return bytesResult(mib[0]*(1<<20), mib[1]*(1<<20)), nil
	}
}

// lastRoute measures a guarded request in a table with a route for each path.
func lastRoute(l *lab, size int) (result, error) {
	upstream := l.upstream(created)
	all, err := l.serve(upstream, "type: memory", pathRoutes(size))
	if err != nil {
		return result{}, err
	}
	one, err := l.serve(upstream, "type: memory", pathRoutes(1))
	if err != nil {
		return result{}, err
	}
	last := fmt.Sprintf("/api/resource%d/1", size-1)
	return l.compare(100, func() error { return all.post(last, "") }, func() error { return one.post("/api/resource0/1", "") })
}

// pathRoutes returns n routes with a path each. They share their keys, which is the default.
func pathRoutes(n int) string {
	var routes strings.Builder
	for i := range n {
		fmt.Fprintf(&routes, "\n- {name: resource%d, path: '/api/resource%[1]d/{id}'}", i)
	}
	return routes.String()
}
