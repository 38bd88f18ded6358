package store

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"idemproxy/internal/store/driver"
)

// Durability describes how well the store keeps its keys, as far as the configuration shows. Each
// risk completes the sentence "An operation can run twice if".
func (c Config) Durability() (summary string, risks []string) {
	const unshared = "a retry reaches another instance"
	switch c.Type {
	case "memory":
		return "not durable, for one instance only", []string{"the proxy restarts", unshared}
	case "file":
		return "durable, for one instance only", []string{unshared}
	default:
		return "shared, and as durable as the server's settings, which validate --check-store shows", []string{forgets}
	}
}

const forgets = "the store forgets the key"

// afterFirstClause matches the explanation and the remedy that follow the problem in a warning.
var afterFirstClause = regexp.MustCompile(`[.;] .*`)

// Durability is like Config.Durability, but queries the store's server for its persistence,
// eviction, and replication until ctx is done. It writes nothing. If a query fails, the summary and
// the risks say that the durability is unknown.
func Durability(ctx context.Context, c Config, s driver.Store) (summary string, risks []string, err error) {
	server, ok := unwrap(s).(driver.Inspector)
	if !ok {
		summary, risks = c.Durability()
		return summary, risks, nil
	}

	settings, warnings, err := server.Inspect(ctx)
	if err != nil {
		return "durability unknown: " + strings.Join(strings.Fields(err.Error()), " "), []string{forgets}, err
	}
	for _, w := range warnings {
		risks = append(risks, afterFirstClause.ReplaceAllString(w, ""))
	}
	slices.Sort(settings)
	slices.Sort(risks)
	return strings.Join(slices.Compact(settings), "; "), slices.Compact(risks), nil
}
