package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
	"idemproxy/internal/config"
)

func newHealthcheck() *cobra.Command {
	var (
		flags   cli.ConfigFlags
		target  string
		ready   bool
		timeout time.Duration
	)
	cmd := &cobra.Command{
		Use:   "healthcheck",
		Short: "Check the health of a running instance",
		Long: `Check the liveness (/healthz) or readiness (/readyz) of a running instance. Use this
command in container images that have no shell or curl.

The admin address comes from IDEMPROXY_ADMIN_LISTEN, the configuration file (--config or
` + config.FileVariable + `), or the default, in that order.

Exit codes: 0 healthy, 1 unhealthy.`,
		Example: "  # In a Dockerfile\n  HEALTHCHECK CMD [\"/idemproxy\", \"healthcheck\"]",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if target == "" {
				var err error
				target, err = probeURL(&flags, ready)
				if err != nil {
					return err
				}
			}
			line, err := probe(target, timeout)
			if ready && err == nil {
				// an instance can be ready and still report a problem
				fmt.Fprintln(cmd.OutOrStdout(), line)
			}
			return err
		},
	}
	flags.Register(cmd)
	cmd.Flags().StringVar(&target, "url", "", "`URL` to check instead of the configured admin address")
	cmd.Flags().BoolVar(&ready, "ready", false, "check readiness instead of liveness")
	cmd.Flags().DurationVar(&timeout, "timeout", 2*time.Second, "how long to wait for a response")
	cmd.MarkFlagsMutuallyExclusive("url", "ready")
	return cmd
}

// probeURL returns the URL of the liveness or readiness endpoint. It ignores validation errors
// outside the admin section, because a running instance that fails to reload an invalid file keeps
// serving with its previous configuration.
func probeURL(flags *cli.ConfigFlags, ready bool) (string, error) {
	cfg, err := flags.LoadIgnoring(func(path string) bool { return !strings.HasPrefix(path, "admin") })
	if err != nil { // not wrapped, because a container's health check must not exit with 2
		return "", fmt.Errorf("cannot determine the admin address because the configuration is invalid (fix it or pass --url): %v", err)
	}
	if cfg.Admin.Listen == "" {
		return "", errors.New("the admin listener is disabled because admin.listen is empty")
	}
	u := url.URL{Scheme: "http", Host: cli.DialAddr(cfg.Admin.Listen), Path: "/healthz"}
	if ready {
		u.Path = "/readyz"
	}
	return u.String(), nil
}

// probe sends a GET request to target and returns the first line of the response body. It returns
// an error unless the status is 200.
func probe(target string, timeout time.Duration) (string, error) {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: timeout}
	res, err := client.Get(target) //nolint:noctx // the client has a timeout
	if err != nil {
		return "", fmt.Errorf("health check: %w", err)
	}
	defer res.Body.Close()
	// Ignore read errors: the status code decides the result, and the body only adds detail.
	line, _ := bufio.NewReader(io.LimitReader(res.Body, 200)).ReadString('\n')
	line = strings.TrimSpace(line)
	if res.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s returned status %d: %s", target, res.StatusCode, line)
	}
	return line, nil
}
