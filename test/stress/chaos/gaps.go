package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"idemproxy/test/support/testenv"
)

// Without wait_replicas, Redis keeps its keys in most failovers, but not in all. This file keeps
// the gaps that docs/operations/stores.md lists out of the schedule of faults, so that the checker
// needs no excuse for a duplicate.

// catchUpTimeout is how long an instance may take to wait for a healthy replica again. An instance
// leaves out a replica that keeps falling behind for a minute.
const catchUpTimeout = 3 * time.Minute

// startTime is the least time between an instance's start and a partition. An instance has no
// protection until the Sentinels have answered it, which no probe or metric shows.
const startTime = 500 * time.Millisecond

// hasGaps reports whether the store relies on Sentinel without wait_replicas, and must keep its
// claims nevertheless.
func (s storage) hasGaps() bool {
	return s.hasSentinel() && !strings.Contains(s.section, "wait_replicas") && !s.forgets
}

// excludesStarts reports whether f is one of the faults that must not overlap, because an instance
// that starts during a partition has no protection.
func (s storage) excludesStarts(f fault) bool {
	return s.hasGaps() && (f.effect == stopsInstance || strings.HasPrefix(f.name, partitionPrefix))
}

// avoidGaps waits until the store must survive the fault f.
func (r *run) avoidGaps(ctx context.Context, f fault) (err error) {
	if !r.hasGaps() || f.effect != cutsOffAll {
		return nil
	}
	testenv.Poll(catchUpTimeout, func() bool {
		err = r.replicasAwaited()
		return err == nil || ctx.Err() != nil
	})
	return err
}

// replicasAwaited returns nil if the store is healthy, and every instance waits for all replicas.
func (r *run) replicasAwaited() error {
	for _, p := range r.instances {
		if err := errors.Join(p.probe("/readyz")(), p.awaitsReplicas()); err != nil {
			return err
		}
	}
	return r.healthy(r.servers)
}

// awaitsReplicas returns nil if the instance reports that no replica is behind.
func (p *instance) awaitsReplicas() error {
	client := http.Client{Timeout: testenv.Timeout}
	res, err := client.Get("http://" + p.admin + "/metrics")
	if err != nil {
		return err
	}
	defer res.Body.Close()

	metrics, err := io.ReadAll(res.Body)
	if err == nil && !strings.Contains(string(metrics), "\nidemproxy_store_replicas_behind 0\n") {
		return fmt.Errorf("%s reports that a replica is behind", p.name)
	}
	return err
}
