package config

import (
	"fmt"
	"io"
	"text/tabwriter"

	"idemproxy/internal/dedup/policy"
)

// A Guarantee states what a route or the store promises, and which settings weaken that promise.
type Guarantee struct {
	Name       string       `json:"name"`  // the route's name, or "store"
	Level      string       `json:"level"` // "exactly once", "at most once", "at least once", "none", or the store's type
	Terms      string       `json:"terms"`
	Exceptions []Diagnostic `json:"exceptions"`
}

// Guarantees returns the guarantee of each route, followed by that of the store.
func (c *Config) Guarantees() []Guarantee {
	var all []Guarantee
	for i := range c.Routes {
		all = append(all, c.RouteGuarantee(i))
	}
	return append(all, c.StoreGuarantee(c.Store.Durability()))
}

// RouteGuarantee returns the guarantee of route i.
func (c *Config) RouteGuarantee(i int) Guarantee {
	g := Guarantee{Name: c.Routes[i].Name, Exceptions: []Diagnostic{}}
	g.Level, g.Terms = c.Routes[i].Guarantee()
	for _, e := range c.Routes[i].Exceptions() {
		path := fmt.Sprintf("routes[%d].%s", i, e.Setting)
		if setByPreset(c.origins, path) {
			path = fmt.Sprintf("routes[%d].preset", i)
		}
		g.Exceptions = append(g.Exceptions, c.Diagnostic(path, "except "+e.When))
	}
	if c.other != nil && c.Routes[i].OnUnknownOutcome == policy.UnknownResend {
		g.Exceptions = append(g.Exceptions, c.Diagnostic("migrate", "except if a store forgets a key whose operation ID differs between the files"))
	}
	return g
}

// StoreGuarantee returns the guarantee of a store with the given durability.
func (c *Config) StoreGuarantee(summary string, risks []string) Guarantee {
	g := Guarantee{Name: "store", Level: c.Store.Type, Terms: summary, Exceptions: []Diagnostic{}}
	if c.other != nil {
		g.Terms += "; keys in the " + c.other.StoreName() + " also count"
	}
	for _, risk := range risks {
		g.Exceptions = append(g.Exceptions, c.Diagnostic("store.type", risk))
	}
	return g
}

// PrintGuarantees writes a table with one line for each guarantee and each exception.
func PrintGuarantees(w io.Writer, guarantees ...Guarantee) error {
	out := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, g := range guarantees {
		fmt.Fprintf(out, "  %s\t%s\t%s\n", g.Name, g.Level, g.Terms)
		for _, e := range g.Exceptions {
			fmt.Fprintf(out, "\t\t%s (%s: %s)\n", e.Message, e.Origin, e.Path)
		}
	}
	return out.Flush()
}
