package daemon

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"

	"go.uber.org/zap"

	"idemproxy/internal/config"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
)

// Run runs the proxy with a fixed configuration until ctx is canceled. It does not reload the
// configuration or start a control listener. Once the proxy and admin listeners are bound, Run
// passes their addresses to the ready callback.
func Run(ctx context.Context, cfg *config.Config, version string, logOutput io.Writer, ready func(addr, adminAddr net.Addr)) error {
	log, _ := newLogger(cfg.Log, logOutput)
	inst, err := newInstance(ctx, cfg, version, log, metrics.New(version))
	if err != nil {
		return err
	}
	defer inst.close(log)
	if err := inst.proxy.Listen(); err != nil {
		return err
	}
	ready(inst.proxy.Addr(), inst.proxy.AdminAddr())
	return inst.proxy.Serve(ctx)
}

// An instance is a proxy together with its store.
type instance struct {
	store driver.Store
	check *storeCheck
	proxy *proxy.Proxy
}

// newInstance opens the store and creates the proxy. It does not start listening.
func newInstance(ctx context.Context, cfg *config.Config, version string, log *zap.Logger, m *metrics.Metrics) (*instance, error) {
	opened, err := store.Open(cfg.Store)
	if err != nil {
		return nil, err
	}
	inst := &instance{store: store.Instrument(opened, m)}
	// Check the store before any other step can fail. Only the process that creates the store file
	// warns that the file is new, so exiting before this check would lose the warning.
	if inst.check, err = checkStore(ctx, inst.store, m, log); err != nil {
		inst.close(log)
		return nil, err
	}
	inst.proxy, err = proxy.New(proxy.Options{
		Reloadable:  reloadable(cfg),
		Server:      cfg.Server,
		Admin:       cfg.Admin,
		Upstream:    cfg.Upstream,
		Tracing:     cfg.Tracing,
		Version:     version,
		Store:       inst.store,
		StoreMemory: cfg.Store.MaxMemory(),
		Metrics:     m,
		Log:         log,
		Instance:    instanceName(),
	})
	if err != nil {
		inst.close(log)
		return nil, fmt.Errorf("create proxy: %w", err)
	}
	return inst, nil
}

func reloadable(cfg *config.Config) proxy.Reloadable {
	return proxy.Reloadable{Routes: cfg.Routes, Limits: cfg.Limits, AccessLog: cfg.Log.Access, PageFile: cfg.Defaults.Errors.PageFile}
}

// logFields returns the fields of the startup log entry. controlAddr is nil if
// the control listener is disabled.
func (inst *instance) logFields(cfg *config.Config, version string, controlAddr net.Addr) []zap.Field {
	fields := []zap.Field{
		zap.String("version", version),
		zap.Stringer("listen", inst.proxy.Addr()),
		zap.String("upstream", cfg.Upstream.URL),
		zap.String("store", cfg.Store.Type),
		zap.Int("routes", len(cfg.Routes)),
	}
	if admin := inst.proxy.AdminAddr(); admin != nil {
		fields = append(fields, zap.Stringer("admin", admin))
	}
	if controlAddr != nil {
		fields = append(fields, zap.Stringer("control", controlAddr))
	}
	return fields
}

func (inst *instance) close(log *zap.Logger) {
	if err := inst.store.Close(); err != nil {
		log.Warn("failed to close store", zap.Error(err))
	}
}

// instanceName returns the Kubernetes pod name, or the host name outside Kubernetes.
func instanceName() string {
	if name := os.Getenv("POD_NAME"); name != "" {
		return name
	}
	name, _ := os.Hostname() // ignore errors: the name is only informational
	return name
}
