package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"idemproxy/test/support/testenv"
)

// probePeriod is the period of the readiness probe in the Helm chart and the example manifests.
const probePeriod = 2 * time.Second

// A fleet measures many instances that share one store.
type fleet struct {
	*bench
	onRedis, onPostgres int // numbers of idle instances
	// number of instances on PostgreSQL that then receive requests
	loaded int
	lease  time.Duration // the route's lease
	window time.Duration // how long the instances settle or are observed

	redis    redisResults
	outages  []outage
	postgres postgresResults
}

func newFleet(b *bench) *fleet {
	return &fleet{bench: b, onRedis: 100, onPostgres: 30, loaded: 10, lease: 30 * time.Second, window: 30 * time.Second}
}

// runFleet measures and reports the fleet. A run with other subjects skips it if a server is not
// installed.
func (b *bench) runFleet(ctx context.Context) error {
	for _, program := range []string{"redis-server", "initdb", "prometheus"} {
		if _, err := testenv.FindProgram(program); errors.Is(err, exec.ErrNotFound) && len(b.subjects) > 0 {
			fmt.Println("skipping the fleet:", err)
			return nil
		} else if err != nil {
			return err
		}
	}
	for _, measure := range []func(context.Context) error{b.fleet.measureIndex, b.fleet.measureRedis, b.fleet.measureOutages, b.fleet.measurePostgres} {
		running := len(b.processes)
		if err := measure(ctx); err != nil {
			return fmt.Errorf("fleet: %w", err)
		}
		b.stopFrom(running)
	}
	return b.fleet.publish()
}

// startSidecars starts n instances with the given store settings, and probes each until it exits.
func (f *fleet) startSidecars(ctx context.Context, name string, n int, store string) (all []*subject, err error) {
	fmt.Printf("%s: starting %d instances\n", name, n)
	config, err := proxies.ReadFile("proxies/sidecar.yaml")
	if err != nil {
		return nil, err
	}

	for i := range n {
		s := &subject{name: fmt.Sprintf("%s-%d", name, i), admin: testenv.FreeAddr(), clients: newClients(guarded)}
		dir, listen, err := f.allocate(s.name)
		if err != nil {
			return nil, err
		}
		text := strings.NewReplacer("LISTEN", listen, "ADMIN", s.admin, "UPSTREAM", f.upstream, "STORE", store, "LEASE", f.lease.String()).Replace(string(config))
		if err := os.WriteFile(filepath.Join(dir, "sidecar.yaml"), []byte(text), 0o600); err != nil {
			return nil, err
		}

		readyz := "http://" + s.admin + "/readyz"
		s.proxy, err = start(ctx, dir, listen, nil, testenv.Responds(readyz, http.StatusOK), f.program, "serve", "-c", "sidecar.yaml")
		if err := f.track(s.proxy, err); err != nil {
			return nil, err
		}
		go func() {
			for tick := time.Tick(probePeriod); s.proxy.Running(); <-tick {
				_, _ = get(ctx, readyz) // only the probe's cost matters
			}
		}()
		all = append(all, s)
	}
	return all, nil
}

func kill(sidecars []*subject) {
	for _, s := range sidecars {
		s.proxy.Kill()
	}
}

// waitFor polls read until it returns want. It polls slowly, to leave the CPU to the fleet.
func waitFor(ctx context.Context, what string, want int, read func() (int, error)) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for {
		got, err := read()
		if err == nil && got == want {
			return nil
		}
		if ended := pause(ctx, 200*time.Millisecond); ended != nil {
			return fmt.Errorf("got %d %s, want %d: %w", got, what, want, errors.Join(ended, err))
		}
	}
}

// pause waits for d, or until ctx ends.
func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}

// get returns the body of the response to a GET request.
func get(ctx context.Context, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// numberAfter returns the integer that follows the first occurrence of label in text, or 0 if there
// is none.
func numberAfter(text, label string) (n int) {
	_, rest, _ := strings.Cut(text, label)
	_, _ = fmt.Sscanf(rest, "%d", &n)
	return n
}
