package proxy

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"

	"idemproxy/internal/proxy/upstream"
)

// maxHeaderBytes bounds the header of a request; beyond it net/http responds with 431.
const maxHeaderBytes = 64 << 10

// ErrLoop says that the upstream is the proxy itself.
var ErrLoop = errors.New("upstream.url leads back to server.listen of this proxy; it must lead to the service behind it")

// Listen binds the addresses of the server and, if it has one, of the admin listener.
func (p *Proxy) Listen() (err error) {
	if p.listener, err = net.Listen("tcp", p.options.Server.Listen); err != nil {
		return fmt.Errorf("listen for requests (server.listen): %w", err)
	}
	if p.upstream.PointsTo(p.listener.(*net.TCPListener)) {
		p.listener.Close()
		return ErrLoop
	}
	if p.options.Admin.Listen == "" {
		return nil
	}
	if p.adminListener, err = net.Listen("tcp", p.options.Admin.Listen); err != nil {
		p.listener.Close()
		return fmt.Errorf("listen for probes and metrics (admin.listen): %w", err)
	}
	return nil
}

// Addr is where clients reach the proxy, once Listen has succeeded.
func (p *Proxy) Addr() net.Addr { return p.listener.Addr() }

// AdminAddr is where probes and metrics are, once Listen has succeeded; nil without an
// admin listener.
func (p *Proxy) AdminAddr() net.Addr {
	if p.adminListener == nil {
		return nil
	}
	return p.adminListener.Addr()
}

// Serve serves until ctx ends, then drains: it turns readiness off, goes on serving for
// the drain delay, stops listening, and lets running requests end and be recorded within
// the shutdown grace. What can't end in that time stays a claim, and is an unknown outcome
// to others. It returns an error only when a listener failed.
func (p *Proxy) Serve(ctx context.Context) error {
	main, admin := p.servers()
	p.rules.Load().tokens.Fetch()
	failed := make(chan error, 2)
	serve := func(s *http.Server, l net.Listener) {
		if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			failed <- fmt.Errorf("serve on %v: %w", l.Addr(), err)
		}
	}
	go serve(main.Server, main.wrapListener(p.listener, p.options.Server, p.tls))
	if p.adminListener != nil {
		go serve(admin, p.adminListener)
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	p.drain(main)
	admin.Close()
	p.upstream.Close()
	p.authClient.CloseIdleConnections()
	return err
}

func (p *Proxy) servers() (main *clientServer, admin *http.Server) {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(p.tls != nil)
	protocols.SetUnencryptedHTTP2(p.tls == nil)
	errorLog := log.New(serverLog{p.options.Log}, "", 0)
	main = new(clientServer)
	main.Server = &http.Server{
		Handler:           p,
		Protocols:         &protocols,
		ReadHeaderTimeout: p.options.Server.ReadHeaderTimeout,
		ConnContext:       upstream.WithClientConn,
		IdleTimeout:       p.options.Server.IdleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          errorLog,
		// An upload that the upstream doesn't take leaves room for the other requests of its connection.
		// A connection has the largest window that net/http takes.
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 256 << 10, MaxReceiveBufferPerConnection: 4<<20 - 1},

		DisableGeneralOptionsHandler: true, // OPTIONS * is the upstream's too
	}
	admin = &http.Server{
		Handler:           p.adminHandler(),
		ReadHeaderTimeout: p.options.Server.ReadHeaderTimeout,
		ReadTimeout:       p.options.Server.BodyTimeout,
		WriteTimeout:      p.options.Server.SendTimeout,
		IdleTimeout:       p.options.Server.IdleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          errorLog,
	}
	return main, admin
}

// A serverLog takes what net/http says of clients' connections.
type serverLog struct{ log *zap.Logger }

// Write implements io.Writer.
func (l serverLog) Write(line []byte) (int, error) {
	l.log.Debug(upstream.RedactError(errors.New(strings.TrimSpace(string(line)))).Error())
	return len(line), nil
}

// Drain makes the replica not ready and lets clients leave their connections; by says who
// asked for it. It serves on until Serve's context ends.
func (p *Proxy) Drain(by string) {
	p.beginDraining()
	p.options.Log.Warn("draining was asked for: not ready from now on, and serving until SIGTERM", zap.String("by", by))
}

func (p *Proxy) beginDraining() {
	now := time.Now()
	p.draining.CompareAndSwap(nil, &now)
	p.options.Metrics.Ready(false)
}

// drain shuts the proxy down gracefully. It counts requests itself because Shutdown waits neither
// for upgraded connections nor for HTTP/2 requests whose client has disconnected.
func (p *Proxy) drain(main *clientServer) {
	p.beginDraining()
	p.options.Log.Info("draining", zap.Duration("drain_delay", p.options.Server.DrainDelay), zap.Duration("shutdown_grace", p.options.Server.ShutdownGrace))
	time.Sleep(p.options.Server.DrainDelay)

	ctx, cancel := context.WithTimeout(context.Background(), p.options.Server.ShutdownGrace)
	defer cancel()
	p.stop()
	err := main.Shutdown(ctx)
	ended := p.running.wait(ctx)
	p.background.wait(ctx)
	p.tracing.close(ctx)
	if n := p.ledger.AwaitRollbacks(ctx); n > 0 {
		p.options.Log.Warn("claims not rolled back before shutdown", zap.Int64("claims", n),
			zap.String("hint", "these requests were never forwarded, but their keys may turn into unknown outcomes; see `idemproxy keys list --cause none`"))
	}
	if err != nil || !ended {
		p.options.Log.Warn("not all requests and upgraded connections ended within server.shutdown_grace: they are cut off, and the outcome of guarded requests among them is unknown")
		p.executions.cancel(errStopped)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second) // for telling the store so
		defer cancel()
		p.running.wait(ctx)
		main.Close()
	}
}
