package cli

import (
	"cmp"
	"errors"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"idemproxy/internal/config"
)

// ConfigFlags holds the flags that locate and override the configuration. The
// zero value is ready to use.
type ConfigFlags struct {
	File string // value of --config
	// override flags, keyed by the setting's path, such as "log.level"
	overrides map[string]*pflag.Flag
}

// Register adds the --config flag to cmd.
func (c *ConfigFlags) Register(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&c.File, "config", "c", "", "configuration `file` (default $"+config.FileVariable+")")
}

// RegisterOverrides registers cmd's flags for overriding individual settings, such as --upstream.
func (c *ConfigFlags) RegisterOverrides(cmd *cobra.Command) {
	c.overrides = map[string]*pflag.Flag{}
	c.override(cmd, "upstream.url", "upstream", "`URL` of the upstream (upstream.url)")
	c.override(cmd, "server.listen", "listen", "`address` to accept requests on (server.listen, default :8080)")
}

// RegisterServeOverrides is like RegisterOverrides, and adds the flags that affect only a running
// instance.
func (c *ConfigFlags) RegisterServeOverrides(cmd *cobra.Command) {
	c.RegisterOverrides(cmd)
	c.override(cmd, "store.type", "store", "`type` of store: memory, file, redis, or postgres (store.type)")
	c.override(cmd, "admin.listen", "admin-listen", "`address` for health checks and metrics; an empty value disables them (admin.listen, default :9090)")
	c.override(cmd, "log.level", "log-level", "log `level`: debug, info, warn, or error (log.level, default info)")
	c.override(cmd, "log.format", "log-format", "log `format`: json or console (log.format, default console on a terminal, otherwise json)")
}

func (c *ConfigFlags) override(cmd *cobra.Command, path, flag, usage string) {
	cmd.Flags().String(flag, "", usage)
	c.overrides[path] = cmd.Flags().Lookup(flag)
}

// Path returns the configuration file named by --config or the environment, or
// "" if there is none.
func (c *ConfigFlags) Path() string { return cmp.Or(c.File, os.Getenv(config.FileVariable)) }

// Load loads and validates the configuration.
func (c *ConfigFlags) Load() (*config.Config, error) {
	return config.Load(config.Sources{File: c.Path(), Flags: c.overrides})
}

// LoadIgnoring is like Load, but ignores the errors in the settings whose paths satisfy ignore. It
// is for commands that use only a part of the configuration.
func (c *ConfigFlags) LoadIgnoring(ignore func(path string) bool) (*config.Config, error) {
	cfg, err := c.Load()
	matters := func(d config.Diagnostic) bool { return d.Path == "" || !ignore(d.Path) }
	if invalid, ok := errors.AsType[*config.Error](err); ok && !slices.ContainsFunc(invalid.Diagnostics, matters) {
		return invalid.Partial, nil
	}
	return cfg, err
}
