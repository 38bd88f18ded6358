package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// A mutant is a copy of the program with a fault that the judge must find.
type mutant struct {
	name, store    string
	finds          anomaly
	file, old, new string // what is replaced where in the source
}

func mutants() []mutant { return append(lifecycleMutants(), workloadMutants()...) }

// lifecycleMutants have bugs that affect every kind of key.
func lifecycleMutants() []mutant {
	return []mutant{
		{
			name: "frees the key on a time-out", store: "memory", finds: executedTwice,
			file: "internal/dedup/claim.go", old: "if c.rule.OnUnknownOutcome == UnknownRelease {\n\t\treturn c.Release(ctx)",
			new: "if cause == \"timeout\" {\n\t\treturn c.Release(ctx)",
		},
		{
			name: "sends a request again", store: "memory", finds: executedTwice,
			file: "internal/proxy/upstream/http1.go", old: "if !errors.Is(err, ErrNotSent) {", new: "if err == nil || errors.Is(err, context.Canceled) {",
		},
		{
			name: "has no fencing", store: "redis", finds: executedTwice,
			file: "internal/store/redisstore/scripts.go", old: "if version ~= seen then",
			new: "if string.sub(version or '', 4, 4) ~= string.sub(seen, 4, 4) then",
		},
		{
			name: "responds before it records", store: "file", finds: contradictory,
			file: "internal/proxy/execution.go", old: "return claim.Complete(ctx, record, before...)",
			new: "time.AfterFunc(100*time.Millisecond, func() { _ = claim.Complete(ctx, record, before...) }); return nil",
		},
		{
			name: "tries only once to record", store: "redis", finds: forgotten,
			file: "internal/proxy/execution.go", old: "e.persist(end)", new: "",
		},
		{
			name: "withdraws no claim", store: "redis", finds: refusedWithoutCause,
			file: "internal/dedup/claim.go", old: "if c.inDoubt && ", new: "if false && ",
		},
		{
			name: "renews a claim for ever after a time-out", store: "memory", finds: stuck,
			file: "internal/dedup/claim.go", old: "if c.rule.OnUnknownOutcome == UnknownRelease {\n\t\treturn c.Release(ctx)",
			new: "if cause == \"timeout\" && c.began.UnixMicro()%20 == 0 {\n\t\treturn nil", // not all: each takes long to settle
		},
		{
			name: "records no Date", store: "memory", finds: changed,
			file: "internal/proxy/execution.go", old: "dropped := e.route.rule.DropResponseHeaders", new: `dropped := ([]string{"Date"})`,
		},
	}
}

// workloadMutants have bugs that affect only redirect chains or fingerprint keys.
func workloadMutants() []mutant {
	return []mutant{
		{
			name: "does not follow redirects", store: "memory", finds: stuck,
			file: "internal/dedup/redirect.go", old: "maxHops = 5", new: "maxHops = 0",
		},
		{
			name: "lets a hop expire early", store: "memory", finds: executedTwice,
			file: "internal/dedup/redirect.go", old: "op.ID, op.ancestors = id,", new: "op.TTL, op.ID, op.ancestors = time.Second, id,",
		},
		{
			name: "holds a fingerprint only for its window", store: "memory", finds: executedTwice,
			file: "internal/dedup/operation.go", old: "minFingerprintHold = 10 * time.Minute", new: "minFingerprintHold = 0",
		},
		{
			name: "ignores that a client disconnected", store: "memory", finds: executedTwice,
			file: "internal/dedup/delivery.go", old: "c.undelivered.Swap(true)", new: "true",
		},
	}
}

// selftest fails if the judge does not find the fault of each mutant.
func (o options) selftest(ctx context.Context, dir string) error {
	return fourAtATime(mutants(), func(m mutant) error {
		if err := m.try(ctx, o, filepath.Join(dir, m.name)); err != nil {
			return fmt.Errorf("a program that %s: %w", m.name, err)
		}
		return nil
	})
}

func (m mutant) try(ctx context.Context, o options, dir string) error {
	stores, err := storagesNamed(m.store)
	if err != nil {
		return err
	}
	o.storage, o.program = stores[0], filepath.Join(dir, "idemproxy")
	o.name = "A program that " + m.name
	if err := m.build(ctx, dir, o.program); err != nil {
		return err
	}
	v, err := o.run(ctx)
	if err != nil {
		return err
	}
	fmt.Println(v)
	if v.found[m.finds] == 0 {
		return fmt.Errorf("the judge found no key that is %v", m.finds)
	}
	return os.RemoveAll(v.folder()) // the histories are no surprise
}

// source is the mutant's version of its file.
func (m mutant) source() ([]byte, error) {
	source, err := os.ReadFile(m.file)
	if err != nil {
		return nil, fmt.Errorf("run this in the root of the repository: %w", err)
	}
	if strings.Count(string(source), m.old) != 1 {
		return nil, errors.New(m.file + " has changed: mutants() in test/chaos/selftest.go must say anew how the program " + m.name)
	}
	return []byte(strings.Replace(string(source), m.old, m.new, 1)), nil
}

// build builds the mutant in a new folder. The source stays as it is: go build takes another file in its place.
func (m mutant) build(ctx context.Context, dir, program string) error {
	source, err := m.source()
	if err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	mutated := filepath.Join(dir, "mutated.go")
	if err := os.WriteFile(mutated, source, 0o600); err != nil {
		return err
	}
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {m.file: mutated}})
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(file, overlay, 0o600); err != nil {
		return err
	}
	return build(ctx, program, "-overlay", file)
}
