package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"idemproxy/cmd/idemproxy/internal/cli"
)

const pauseHelp = `Restart the upstream without failing requests.

New requests wait while the proxy lets the running ones finish. COMMAND then runs, and
the proxy resumes when the upstream is ready. If the running requests take longer than half of
the --for duration, COMMAND is not run. Unguarded GET and HEAD requests are given only 5 seconds.

The pause also ends when the --for duration is over, or when "idemproxy pause" exits. If the
upstream is still down at that time, requests with new keys wait as in any outage, provided
that the upstream has passed the proxy's health probe before.

Keep the pause shorter than the timeout of any service that calls the upstream.

A pause affects one instance. If several instances share the upstream, pause all of them.

If the restart has to run elsewhere, such as outside the proxy's container, pass --stdin
instead of COMMAND. It prints "paused" when the upstream can be restarted, and continues
when standard input is closed.

On Linux, root and the proxy's user can pause the local instance without any flags. With
--config, the command uses the file's control.listen and control.token_file if both are set,
and otherwise selects the local instance by server.listen. For other instances, pass
--control and --token-file.

By default, the upstream is ready when a connection to it stays open for one second, and
upstream.health_path passes the health probe. The proxy skips a health_path that it has found
to be wrong. If no health_path is set, it probes / instead, provided that / has responded before.

With --ready, the upstream is ready when the given path returns a status other than 404, 500,
502, 503, or 504. The proxy polls that path with the Host header of the latest guarded request
that succeeded.

Exit codes: the exit code of COMMAND, or 1 if COMMAND was not run or the upstream did not
become ready.`

const pauseExample = `  # Restart a local service
  idemproxy pause -- systemctl restart tomcat10

  # Restart a container, and wait for its health endpoint
  idemproxy pause --control http://127.0.0.1:9091 --token-file token --ready /health -- docker compose restart shop`

func newPause() *cobra.Command {
	var instance instanceFlags
	var ready string
	limit := time.Minute
	var stdin bool
	cmd := &cobra.Command{
		Use:     "pause [flags] -- COMMAND [ARG...]",
		Short:   "Delay requests while a command restarts the upstream",
		Long:    pauseHelp,
		Example: pauseExample,
		Args: func(_ *cobra.Command, args []string) error {
			if stdin && len(args) > 0 {
				return errors.New("--stdin replaces the restart command; specify only one of them")
			}
			if !stdin && len(args) == 0 {
				return errors.New("no restart command specified; for example, run `idemproxy pause -- systemctl restart tomcat10`")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := instance.client()
			if err != nil {
				return err
			}
			restart, err := restartFunc(cmd, args)
			if err != nil {
				return err
			}
			progress := io.Discard // scripts rely on the silence of a successful pause
			if cli.IsTerminal(cmd.ErrOrStderr()) {
				progress = cmd.ErrOrStderr()
			}
			return pause(cmd.Context(), c, limit, ready, restart, progress)
		},
	}

	cmd.Flags().SetInterspersed(false) // flags after COMMAND belong to COMMAND
	cmd.Flags().StringVarP(&instance.File, "config", "c", "", "select the instance by its configuration `file`, unless --instance or --control is set")
	cmd.Flags().StringVar(&instance.listen, "instance", "", "select the instance by its server.listen `address` (needed only if this host runs several instances)")
	cmd.Flags().StringVar(&instance.address, "control", "", "`URL` of the control listener, for an instance in another container or on another host")
	cmd.Flags().StringVar(&instance.tokenFile, "token-file", "", "`file` containing the control API token")
	cmd.Flags().StringVar(&ready, "ready", "", "upstream `path` to poll for readiness, such as /health")
	cmd.Flags().Var((*cli.Duration)(&limit), "for", "maximum `duration` of the pause, up to 5m")
	cmd.Flags().BoolVar(&stdin, "stdin", false, "instead of running a command, print \"paused\" and wait until standard input is closed")
	return cmd
}

// instanceFlags holds the flags that select the instance to pause.
type instanceFlags struct {
	cli.ConfigFlags
	listen, address, tokenFile string
}

// client returns a client for the selected instance. It ignores $IDEMPROXY_CONFIG, which the image
// always sets, because a flag of serve may have overridden that file's server.listen.
func (f *instanceFlags) client() (*cli.Client, error) {
	if f.address != "" {
		return cli.NewClient(f.address, f.tokenFile)
	}
	if f.listen != "" || f.File == "" {
		return cli.NewLocalClient(f.listen)
	}
	// A deployment script may lack the variables and secrets that other sections refer to.
	cfg, err := f.LoadIgnoring(func(path string) bool {
		return path != "server" && path != "server.listen" && !strings.HasPrefix(path, "control")
	})
	if err != nil {
		return nil, err
	}
	if cfg.Control.Listen != "" && cfg.Control.TokenFile != "" {
		return cli.NewClient(cli.DialAddr(cfg.Control.Listen), cmp.Or(f.tokenFile, cfg.Control.TokenFile))
	}
	return cli.NewLocalClient(cfg.Server.Listen)
}

// restartFunc returns a function that runs the command line args. If args is empty, the function
// instead announces the pause and waits until standard input is closed.
func restartFunc(cmd *cobra.Command, args []string) (func() error, error) {
	if len(args) == 0 {
		return func() error {
			fmt.Fprintln(cmd.OutOrStdout(), "paused")
			_, err := io.Copy(io.Discard, cmd.InOrStdin())
			return err
		}, nil
	}
	command := exec.Command(args[0], args[1:]...) //nolint:gosec,noctx // the user supplies the command, and it must run to completion
	if command.Err != nil {
		return nil, cli.Usagef("%w", command.Err)
	}
	command.Stdin, command.Stdout, command.Stderr = os.Stdin, os.Stdout, os.Stderr
	return command.Run, nil
}

// pause pauses the proxy for up to the duration limit, calls restart, and then resumes the proxy.
// If ready is not empty, it is the upstream path that the proxy polls for readiness before it
// resumes. pause describes each wait to progress.
func pause(
	ctx context.Context, c *cli.Client, limit time.Duration, ready string, restart func() error, progress io.Writer,
) error {
	if ready != "" && ready[0] != '/' {
		return cli.Usagef("--ready must be an absolute path, such as /health")
	}

	fmt.Fprintf(progress, "Queuing new requests, and waiting up to %v for running requests to finish...\n", limit/2)
	session, err := c.Pause(ctx, limit)
	if err != nil {
		return fmt.Errorf("the command was not run: %w", err)
	}
	defer session.Close()
	fmt.Fprintln(progress, "The proxy is paused.")

	runErr := restart()
	if runErr != nil {
		runErr = fmt.Errorf("the command failed: %w", runErr)
	}

	query := url.Values{}
	if ready != "" {
		query.Set("ready", ready)
	}
	fmt.Fprintln(progress, "Waiting for the upstream to be ready...")
	resumeErr := c.Call(ctx, http.MethodPost, "/resume", query, nil, nil)
	if resumeErr == nil {
		fmt.Fprintln(progress, "The proxy has resumed.")
	}

	if runErr != nil && resumeErr != nil {
		return fmt.Errorf("%w; %w", runErr, resumeErr)
	}
	return cmp.Or(runErr, resumeErr)
}
