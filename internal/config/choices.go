package config

import (
	"fmt"
	"reflect"
	"slices"

	"idemproxy/internal/dedup/policy"
)

// CheckStoreChoices returns an *Error if a route enforces, but a store setting that has no safe
// default is not set.
//
// Load does not call CheckStoreChoices, so that commands such as "healthcheck" work with the file
// of an instance that got these settings from its flags or its environment.
func (c *Config) CheckStoreChoices() error {
	missing, found := c.missingStoreChoice()
	if !found || !c.Enforces() {
		return nil
	}
	return NewError(missing)
}

// CheckRunningStore returns an error if reloading c would enforce with a store that nobody chose.
// An instance that only observes needs no choice, and keeps the store of its initial configuration
// until it restarts.
func (c *Config) CheckRunningStore(initial *Config) error {
	missing, found := initial.missingStoreChoice()
	if !found || !c.Enforces() || reflect.DeepEqual(c.Store, initial.Store) {
		return nil
	}
	return fmt.Errorf("the proxy started without %s, and a reload cannot change the store; restart the proxy to enforce with the new store settings", missing.Path)
}

// missingStoreChoice returns the store setting that c needs in order to enforce, if it lacks one.
func (c *Config) missingStoreChoice() (missing Diagnostic, found bool) {
	switch {
	case c.Origin("store.type") == "default":
		return c.Diagnostic("store.type", missingStoreType), true
	case c.Store.NeedsKeyPrefix() && c.Origin("store.key_prefix") == "default":
		return c.Diagnostic("store.key_prefix", missingKeyPrefix), true
	default:
		return Diagnostic{}, false
	}
}

const (
	missingStoreType = `is required to guard requests. Under store, write "type: redis" or "type: postgres" for any number of instances, ` +
		`"type: file" for one instance with a persistent disk, or "type: memory" to try the proxy, which then forgets its keys when it restarts. ` +
		`You can also set IDEMPROXY_STORE_TYPE, or pass --store to serve; see docs/operations/stores.md`

	// A new prefix hides the existing keys, so the advice for a running service comes first.
	missingKeyPrefix = `is required. If this service has already run on this store without a prefix, write key_prefix: "idem:" under store, ` +
		`or the proxy forgets its keys and retries execute again. Otherwise, write a prefix that no other service or environment uses, ` +
		`in the form key_prefix: "SERVICE:ENVIRONMENT:". You can also set IDEMPROXY_STORE_KEY_PREFIX`
)

// Enforces reports whether any route guards requests.
func (c *Config) Enforces() bool {
	return slices.ContainsFunc(c.Routes, func(r policy.Rule) bool { return r.Mode == policy.ModeEnforce })
}
