package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/daemon"
	"idemproxy/cmd/idemproxy/internal/sampleapi"
	"idemproxy/internal/config"
	"idemproxy/internal/dedup/policy"
	"idemproxy/internal/dedup/selector"
)

func newDemo() *cobra.Command {
	var listen, api string
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run the proxy in front of a sample payments API",
		Long: `Run the proxy in front of a sample payments API, and print commands to try.

The sample API creates a charge for every POST to /payments. The demo keeps all state
in memory. Use --api to run only the sample API as an upstream for your own configuration.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx := daemon.SignalContext(cmd.Context())
			if api != "" {
				return serveSample(ctx, cmd.OutOrStdout(), api)
			}
			return demo(ctx, cmd.OutOrStdout(), cmd.ErrOrStderr(), listen)
		},
	}
	cmd.Flags().StringVar(&listen, "listen", "127.0.0.1:8080", "`address` to accept requests on; if it is unavailable, a free port is used instead")
	cmd.Flags().StringVar(&api, "api", "", "run only the sample API, on this `address`")
	cmd.MarkFlagsMutuallyExclusive("listen", "api")
	return cmd
}

// serveSample runs the sample API without a proxy until ctx is canceled.
func serveSample(ctx context.Context, stdout io.Writer, address string) error {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("start sample API: %w", err)
	}
	api := sampleapi.NewServer(stdout)
	fmt.Fprintf(stdout, "The sample payments API is listening on http://%s/payments.\n", l.Addr())
	context.AfterFunc(ctx, func() { api.Close() })
	if err := api.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve sample API: %w", err)
	}
	return nil
}

// demo runs the sample API and the proxy until ctx is canceled.
func demo(ctx context.Context, stdout, stderr io.Writer, listen string) error {
	upstream, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return fmt.Errorf("start sample API: %w", err)
	}
	api := sampleapi.NewServer(stdout)
	go api.Serve(upstream) //nolint:errcheck // Serve returns only after Close
	defer api.Close()

	cfg := demoConfig(freeAddress(ctx, listen), "http://"+upstream.Addr().String())
	err = daemon.Run(ctx, cfg, version, stderr, func(addr, adminAddr net.Addr) {
		if cfg.Server.Listen != listen {
			fmt.Fprintf(stdout, "%s is unavailable; the proxy is listening on %s instead.\n\n", listen, addr)
		}
		printInstructions(stdout, addr.String(), adminAddr.String(), upstream.Addr().String())
	})
	if err != nil {
		return err
	}
	fmt.Fprintln(stdout, "\nStopped.")
	return nil
}

// demoConfig returns the demo's fixed configuration, ignoring files and the environment.
func demoConfig(listen, upstream string) *config.Config {
	cfg := config.Default()
	cfg.Server.Listen = listen
	cfg.Server.ShutdownGrace = 5 * time.Second
	cfg.Admin.Listen = "127.0.0.1:0"
	cfg.Upstream.URL = upstream
	cfg.Log = config.LogConfig{Level: config.LevelWarn, Format: config.FormatConsole}
	rule := cfg.Defaults
	rule.Name, rule.Path, rule.Methods = "payments", "/payments", []string{http.MethodPost}
	rule.Reference, rule.OnUnknownOutcome = selector.Selector{JSON: "/reference"}, policy.UnknownReconcile
	rule.Reconcile = policy.Reconcile{URL: "/payments?reference={reference}", Items: "/data", Match: "/reference", Status: http.StatusCreated}
	model := cfg.Defaults
	model.Name, model.Path, model.Methods = "model", "/v1/chat/completions", []string{http.MethodPost}
	model.InFlight, model.EventIDs = policy.InFlightWait, true
	cfg.Routes = append(cfg.Routes, rule, model)
	return &cfg
}

// freeAddress returns the listen address if it is available. If not, it returns a loopback address
// with an ephemeral port.
func freeAddress(ctx context.Context, listen string) string {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", listen)
	if err != nil {
		return "127.0.0.1:0"
	}
	l.Close()
	return listen
}

func printInstructions(w io.Writer, listen, admin, upstream string) {
	text := `idemproxy demo

  Proxy      PROXY/payments
  Upstream   UPSTREAM/payments  (a sample payments API that charges for every POST)
  Admin      ADMIN  (/metrics, /healthz, /readyz)

Open PROXY/ in a browser to pay twice with and without the proxy,
or run these commands in another terminal:

  1. Make a payment. The upstream returns 201 with charge_no 1.
     curl -i PROXY/payments -H 'Idempotency-Key: order-1' -d '{"amount": 1999}'

  2. Retry it. The proxy replays the same response, byte for byte, with
     X-Idempotent-Replay: true. The retry never reaches the upstream.
     curl -i PROXY/payments -H 'Idempotency-Key: order-1' -d '{"amount": 1999}'

  3. Reuse the key for a different payment. The proxy returns 422 key_reuse.
     curl -i PROXY/payments -H 'Idempotency-Key: order-1' -d '{"amount": 5}'

  4. Retry while a request is still running. The retry gets 409 in_progress, and the
     original request then gets 201.
     curl -s 'PROXY/payments?slow=3s' -H 'Idempotency-Key: order-2' -d '{"amount": 700}' & sleep 1; curl -i 'PROXY/payments?slow=3s' -H 'Idempotency-Key: order-2' -d '{"amount": 700}'; wait

  5. Omit the key. The proxy returns 400 missing_key.
     curl -i PROXY/payments -d '{"amount": 1}'

  6. Count the charges. Only two of the six requests reached the upstream.
     curl PROXY/payments

  7. Lose the response after the charge. The client never sees the failure: the proxy
     looks up the reference in the API and returns the charge with X-Idempotent-Reconciled: true.
     curl -i 'PROXY/payments?drop=first' -H 'Idempotency-Key: order-3' -d '{"amount": 4200, "reference": "order-3"}'

  8. Interrupt a streaming LLM response and watch it resume. Open this page in a browser:
     PROXY/stream        (without the proxy: UPSTREAM/stream)

Press Ctrl-C to stop.

`
	urls := strings.NewReplacer("PROXY", "http://"+listen, "UPSTREAM", "http://"+upstream, "ADMIN", "http://"+admin)
	fmt.Fprint(w, urls.Replace(text))
}
