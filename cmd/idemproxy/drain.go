package main

import (
	"context"
	"net/http"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
)

func newDrain() *cobra.Command {
	var listen string
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Drain the local instance before shutdown",
		Long: `Drain the instance that runs in this container or on this host.

The instance fails its readiness check, asks clients to close their connections, and closes
those that stay idle for two seconds, but keeps serving until it receives SIGTERM. Use this
command as the preStop hook of a Kubernetes sidecar, which receives SIGTERM only after the
application has exited.

This command requires Linux, and must run as root or as the proxy's user.`,
		Example: `  # In the sidecar's container spec
  lifecycle: {preStop: {exec: {command: [/idemproxy, drain]}}}`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return drain(cmd.Context(), listen) },
	}
	cmd.Flags().StringVar(&listen, "instance", "", "select the instance by its server.listen `address` (needed only if this host runs several instances)")
	return cmd
}

func drain(ctx context.Context, listen string) error {
	c, err := cli.NewLocalClient(listen)
	if err != nil {
		return err
	}
	return c.Call(ctx, http.MethodPost, "/drain", nil, nil, nil)
}
