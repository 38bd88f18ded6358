package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"idemproxy/internal/config"
	"idemproxy/internal/dedup/keyadmin"
	"idemproxy/internal/metrics"
	"idemproxy/internal/proxy"
	"idemproxy/internal/proxy/control"
	"idemproxy/internal/proxy/listener"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
)

func newServe() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Serve in front of a service",
		Long: `Serve in front of a service, as a configuration file says, or with --upstream alone:
then every POST, PUT, PATCH and DELETE that carries an Idempotency-Key is guarded, on a
store in memory.

Every setting can also be given by the environment (IDEMPROXY_UPSTREAM_URL for
upstream.url). A flag goes before the environment, the environment before the file.

SIGHUP, or a change of the file: routes, limits, log.level and log.access are taken up;
what else has changed needs a restart, and the log names it. A wrong file is refused.

SIGTERM or SIGINT: not ready any more, let running requests end and record their
responses, exit 0. A second signal ends it at once.`,
		Example: `  idemproxy serve --config /etc/idemproxy.yaml
  idemproxy serve --upstream http://127.0.0.1:3000`,
		Args: onlyFlags,
		RunE: running(func(cmd *cobra.Command, _ []string) error {
			signal.Ignore(syscall.SIGPIPE) // whoever reads the log may go away
			ctx := untilSignal(cmd.Context())
			r := newReloader(ctx, &s)
			cfg, err := s.load()
			if err != nil {
				return err
			}
			if s.path() == "" && cfg.Origin("upstream.url") == "default" {
				return usageError{errors.New("nothing says which service to protect: give --config FILE, or --upstream URL")}
			}
			r.metrics = metrics.New(versionText())
			cmd.SetErr(newLogQueue(cfg.Log, cmd.ErrOrStderr(), r.metrics)) // run closes it
			r.log, r.level = newLogger(cfg.Log, cmd.ErrOrStderr())
			r.started, r.loaded = cfg, cfg
			return serve(ctx, cfg, r)
		}),
	}
	s.addConfig(cmd)
	s.addOverrides(cmd)
	return cmd
}

// serve wires everything together and serves until ctx ends.
func serve(ctx context.Context, cfg *config.Config, r *reloader) error {
	log := r.log
	for _, warning := range cfg.Warnings(os.Environ()) {
		log.Warn(warning.Message, zap.String("setting", warning.Path), zap.Stringer("at", warning.Origin))
	}
	sv, err := wire(ctx, cfg, log, r.metrics)
	if err != nil {
		return err
	}
	defer sv.close(log)
	r.Proxy = sv.proxy
	if err := sv.proxy.Listen(); errors.Is(err, listener.ErrLoop) {
		return usageError{err}
	} else if err != nil {
		return err
	}
	operators, err := control.Start(control.Options{
		Config: cfg.Control, Requests: sv.proxy.Addr(), Program: r, Store: sv.store, StoreType: cfg.Store.Type, Metrics: r.metrics,
		Log: log, LogLevel: r.level, Version: versionText(), Replica: replicaName(),
	})
	if err != nil {
		return err
	}
	defer operators.Close()
	sv.control = operators.Addr()
	sv.introduce(cfg, log)
	sv.proxy.WatchStore() // reach the store even if nobody polls /readyz
	go sv.check.repeat(ctx, sv.proxy)
	go followAudit(ctx, keyadmin.Admin{Store: sv.store}, sv.proxy, r.metrics, log)
	told := make(chan struct{})
	context.AfterFunc(ctx, func() { tellSystemd(log, isStopping); close(told) })
	go func() {
		tellSystemd(log, isServing) // clients can connect since Listen
		r.run(ctx)
	}()
	collectLess()
	if err := sv.proxy.Serve(ctx); err != nil {
		return err
	}
	<-told
	log.Info("stopped")
	return nil
}

// A service is everything that serves.
type service struct {
	store   driver.Store
	check   *storeCheck
	proxy   *proxy.Proxy
	control net.Addr // nil: there is no control listener
}

// wire opens the store and makes the proxy; it binds no address.
func wire(ctx context.Context, cfg *config.Config, log *zap.Logger, m *metrics.Metrics) (*service, error) {
	opened, err := store.Open(cfg.Store)
	if err != nil {
		return nil, err
	}
	sv := &service{store: store.Instrument(opened, m)}
	if sv.check, err = checkStore(ctx, sv.store, m, log); err != nil { // before anything else can fail: a new file is told of once
		sv.close(log)
		return nil, err
	}
	sv.proxy, err = proxy.New(proxy.Options{
		Server:    cfg.Server,
		Admin:     cfg.Admin,
		Upstream:  cfg.Upstream,
		Limits:    cfg.Limits,
		Tracing:   cfg.Tracing,
		Version:   versionText(),
		Routes:    cfg.Routes,
		Store:     sv.store,
		Metrics:   m,
		Log:       log,
		AccessLog: cfg.Log.Access,
		Replica:   replicaName(),
	})
	if err != nil {
		sv.close(log)
		return nil, fmt.Errorf("make proxy: %w", err)
	}
	return sv, nil
}

// introduce logs what serves, and where.
func (sv *service) introduce(cfg *config.Config, log *zap.Logger) {
	fields := []zap.Field{
		zap.String("version", versionText()),
		zap.Stringer("listen", sv.proxy.Addr()),
		zap.String("upstream", cfg.Upstream.URL),
		zap.String("store", cfg.Store.Type),
		zap.Int("routes", len(cfg.Routes)),
	}
	if admin := sv.proxy.AdminAddr(); admin != nil {
		fields = append(fields, zap.Stringer("admin", admin))
	}
	if sv.control != nil {
		fields = append(fields, zap.Stringer("control", sv.control))
	}
	log.Info("serving", fields...)
}

func (sv *service) close(log *zap.Logger) {
	if err := sv.store.Close(); err != nil {
		log.Warn("close store", zap.Error(err))
	}
}

// replicaName is what Kubernetes calls this pod, or else what the machine is called.
func replicaName() string {
	if name := os.Getenv("POD_NAME"); name != "" {
		return name
	}
	name, _ := os.Hostname() // without a name a claim tells only its route
	return name
}
