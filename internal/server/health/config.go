package health

import (
	"slices"

	"idemproxy/internal/setting"
)

// Config configures the admin listener, which serves health probes and metrics. All of its
// endpoints are read-only.
type Config struct {
	// Listen is the address of the admin listener. An empty value disables it.
	Listen string `yaml:"listen"`
	// ReadyRequiresStore selects when an unusable store makes /readyz fail. With "startup", an
	// instance that has a fail-closed route is unready until it has reached the store once. With
	// true, the instance is unready during every store outage. With false, the store never affects
	// readiness.
	ReadyRequiresStore StoreRequirement `yaml:"ready_requires_store"`
}

// StoreRequirement selects when readiness depends on the store.
type StoreRequirement string

// Values of admin.ready_requires_store.
const (
	RequireStoreAtStartup StoreRequirement = "startup"
	RequireStoreAlways    StoreRequirement = "true"
	RequireStoreNever     StoreRequirement = "false"
)

// UnmarshalText implements encoding.TextUnmarshaler so that true and false can be written without
// quotes.
func (r *StoreRequirement) UnmarshalText(text []byte) error {
	*r = StoreRequirement(text)
	return nil
}

// DefaultConfig returns the defaults for the admin section.
func DefaultConfig() Config {
	return Config{Listen: ":9090", ReadyRequiresStore: RequireStoreAtStartup}
}

// Validate returns all validation errors in the admin section.
func (c Config) Validate() setting.Errors {
	var errs setting.Errors
	if c.Listen != "" {
		errs.RequireListenAddress("listen", c.Listen, `":9090" or "127.0.0.1:9090"`)
	}
	requirements := []StoreRequirement{RequireStoreAtStartup, RequireStoreAlways, RequireStoreNever}
	errs.Require(slices.Contains(requirements, c.ReadyRequiresStore),
		"ready_requires_store", "must be \"startup\", true, or false")
	return errs
}
