package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"idemproxy/internal/migrate/keysettings"
	"idemproxy/internal/server/health"
	"idemproxy/internal/store/driver"
	"idemproxy/internal/store/marker"
)

// Step 1 leaves a stamp in each store, so that step 2 can tell that it uses the same two stores in the same
// direction. The stamp's data is the digest of the new file's key settings, until step 2 replaces it.
const (
	sourceID driver.ID = ".migration.source" // in the old store
	targetID driver.ID = ".migration.target" // in the new store

	started = "started" // step 2 has begun after step 1
	skipped = "skipped" // step 2 has begun without step 1; the stamp is only a trace

	stampTTL      = 90 * 24 * time.Hour
	stampInterval = time.Minute
)

// ErrNoTrace reports that the store that migrate.from names has never been used.
var ErrNoTrace = fmt.Errorf("%w, so its keys would not be found; check the store settings in that file and, for a relative store.file.path, the working directory. Remove migrate only if the old store has no keys", health.ErrUnusedStore)

// Verify checks in step 2 that the old file matches its store, and that step 1 has been rolled out. It returns
// a description of each problem that can cause duplicates. It writes nothing, and its errors name the store.
func (m *Migration) Verify(ctx context.Context) (problems []string, err error) {
	source, problems, err := m.inspectOld(ctx)
	if err != nil || !m.Other.Shared { // a single instance cannot overlap with its successor
		return problems, m.Other.named(err)
	}
	target, err := m.Own.Store.Get(ctx, targetID)
	if err != nil {
		return nil, m.Own.named(err)
	}
	step := string(source.Data)
	followsStep1 := step == started || step == keysettings.Digest(m.Own.Routes)
	m.skippedStep1 = target.State == driver.Free || !followsStep1
	if m.skippedStep1 {
		problems = append(problems, "step 1 has not run with this file's store and routes, so instances that run the old file can execute retries again; first roll out the old file with migrate.to")
	}
	return problems, nil
}

// inspectOld returns the old store's stamp, and a problem if the old file's routes are not those that wrote
// the keys.
func (m *Migration) inspectOld(ctx context.Context) (source driver.Entry, problems []string, err error) {
	if source, err = m.Other.Store.Get(ctx, sourceID); err != nil {
		return source, nil, err
	}
	_, hasRun, err := keysettings.NewChecker(m.Other.Store, m.Other.Routes).Check(ctx)
	if err == nil && !hasRun {
		problems = append(problems, m.Other.Name+": no instance has used it with that file's routes, so its keys may not be found; restore the routes that were running")
	}
	switch {
	case !errors.Is(err, keysettings.ErrNoSettings):
		return source, problems, err
	case source.State != driver.Free:
		return source, nil, nil
	}
	return source, nil, ErrNoTrace
}

// stamp writes the stamps if they are due. They also outlive the old store's keys, so that a restart finds a
// trace. After a failure, which the probes report, the next call tries again.
func (m *Migration) stamp(ctx context.Context) {
	if time.Since(m.stamped) < stampInterval {
		return
	}
	source, target, step := m.Other.Store, m.Own.Store, started
	if !m.FromOther {
		source, target, step = target, source, keysettings.Digest(m.Other.Routes)
	}
	write := func(s driver.Store, id driver.ID) error {
		return driver.Update(ctx, s, id, stampTTL, func(old driver.Entry) ([]byte, error) {
			switch {
			case !m.skippedStep1:
				return []byte(step), nil
			case old.State == driver.Free && id == sourceID:
				return []byte(skipped), nil
			}
			return old.Data, nil
		})
	}
	err := write(source, sourceID)
	if err != nil && !errors.Is(err, driver.ErrFull) {
		return // if the old store is gone, the mark would only block the end of the migration
	}
	if errors.Join(err, write(target, targetID), marker.SetPartner(ctx, m.Other.Store, m.Own.Keyspace)) == nil {
		m.stamped = time.Now()
	}
}
