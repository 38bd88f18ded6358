package keys

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"idemproxy/internal/control/keyadmin"
	"idemproxy/internal/store"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/marker"
	"idemproxy/internal/task"
)

func newAcknowledgeCommand() *cobra.Command {
	var k keyFlags
	cmd := &cobra.Command{
		Use:   "acknowledge-loss",
		Short: "Clear the data loss condition on all instances",
		Long: `Clear the data loss condition on all instances. The forgotten keys are not recovered, so their
retries execute again.

If PostgreSQL has lost the table, the command creates it, unless store.postgres.auto_migrate
is false. Running instances reject guarded requests until then.`,
		Example: `  idemproxy keys acknowledge-loss -c idemproxy.yaml`,
		Args:    noEmptyFlags,
		PreRunE: k.load,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !k.cfg.Store.IsShared() {
				return k.withAPI(func(api keysAPI) error { return acknowledge(cmd, api) })
			}
			err := acknowledgeShared(cmd, k.cfg.Store.WithoutMaintenance())
			if !errors.Is(err, driver.ErrNoTable) || !k.cfg.Store.Postgres.AutoMigrate {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "creating the missing table", k.cfg.Store.Postgres.Table)
			if err = acknowledgeShared(cmd, k.cfg.Store); errors.Is(err, marker.ErrNoIncident) {
				fmt.Fprintln(cmd.OutOrStdout(), "created the table, but no running instance has reported a data loss")
				return nil
			}
			return err
		},
	}
	k.Register(cmd)
	return cmd
}

func acknowledge(cmd *cobra.Command, api keysAPI) error {
	incident, err := api.AcknowledgeLoss(cmd.Context())
	if err == nil {
		fmt.Fprintln(cmd.OutOrStdout(), "acknowledged:", incident)
	}
	return err
}

// lossTimeout is how long running instances may need to report a loss. They check every three
// seconds.
const lossTimeout = 10 * time.Second

// acknowledgeShared acknowledges the loss of a shared store. If none is known, it waits up to
// lossTimeout, because instances can report a missing table only once it has been created again.
func acknowledgeShared(cmd *cobra.Command, settings store.Config) error {
	return withStore(settings, func(admin keyadmin.Admin) error {
		for deadline := time.Now().Add(lossTimeout); ; {
			err := acknowledge(cmd, admin)
			if !errors.Is(err, marker.ErrNoIncident) || time.Now().After(deadline) ||
				!task.Sleep(cmd.Context(), 250*time.Millisecond) {
				return err
			}
		}
	})
}
