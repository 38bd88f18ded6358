package main

import (
	"fmt"
	"io"
	"net/http"
	"strings"
)

// routeFeatures returns the features whose cost depends on the number of routes.
func routeFeatures() []feature {
	return []feature{
		{"metrics", "`/metrics`", 100, "routes", "a tenth of the routes, ten times", perRoute(scrape)},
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
