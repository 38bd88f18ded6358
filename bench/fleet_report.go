package main

import (
	"fmt"
	"runtime"
	"time"
)

// fleetSections returns the names of the sections that the fleet generates, in order.
func fleetSections() []string { return []string{"fleet", "index", "fleet estimate"} }

// publish prints the fleet's results and, with -write, updates their tables.
func (f *fleet) publish() error {
	for i, text := range []string{f.resultTable(), f.indexTable(), f.estimateTable()} {
		fmt.Print("\n" + text)
		if f.write {
			if err := replace(details, fleetSections()[i], text); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *fleet) resultTable() string {
	r, p := &f.redis, &f.postgres
	var t table
	t.add(fmt.Sprintf("%d instances on Redis with %s keys", f.onRedis, formatCount(float64(f.records))), "Durable writes per idle instance", fmt.Sprintf("%.2f/s", r.idle.writes))
	t.add("", "Connections per idle instance", fmt.Sprintf("%.1f", r.connections))
	t.add("", "Redis CPU per idle instance", formatDuration(r.idle.cpu)+"/s")
	t.add("", "Resident memory per idle instance", fmt.Sprintf("%.0f MiB", r.memory))
	t.add("", fmt.Sprintf("Time from a crash to `idemproxy_unresolved_keys`, including the lease of %.0f s", f.lease.Seconds()), fmt.Sprintf("%.0f s", r.detection.Seconds()))
	t.add("", "Critical alerts, pending or firing, when Redis stops responding", formatCount(float64(r.alerts)))
	label := fmt.Sprintf("One instance, in the first %.0f s after a crash of Redis", f.outageWindow().Seconds())
	for _, o := range f.outages {
		t.add(label, o.title(), fmt.Sprintf("%.1f dials/s, %.1f commands/s, %.0f connections", o.dials, o.commands, o.connections))
		label = ""
	}
	t.add(fmt.Sprintf("%d idle instances on PostgreSQL", f.onPostgres), fmt.Sprintf("Connections, of the %.0f that a default server allows", p.limit), formatCount(p.idle))
	t.add(fmt.Sprintf("%d instances on PostgreSQL with %d requests/s each", f.loaded, sidecarRate), "Connections before a stall of 1 s", formatCount(p.before))
	t.add("", "Connections at the peak", formatCount(p.peak))
	t.add("", fmt.Sprintf("Connections %.0f s later, under the same load", f.window.Seconds()), formatCount(p.after))
	return t.format("Fleet", "Measurement", "Result") +
		fmt.Sprintf("\nThe fleet and the index were measured on %s with idemproxy %s. All processes share %d CPUs.\n", time.Now().Format(time.DateOnly), f.version, runtime.NumCPU()) + f.caveat()
}

func (f *fleet) indexTable() string {
	r := &f.redis
	var t table
	t.add(fmt.Sprintf("CPU time for `keys list --state unknown` to find %d of %s keys", crashedKeys, formatCount(float64(f.records))), formatDuration(r.indexedList.cpu), formatDuration(r.plainList.cpu))
	t.add("Commands for that listing, including those in scripts", formatCount(r.indexedList.commands), formatCount(r.plainList.commands))
	t.add("CPU time per request with a new key", formatDuration(r.indexedWrite.cpu), formatDuration(r.plainWrite.cpu))
	t.add("Bytes in the append-only file per request with a new key", formatCount(r.indexedWrite.aof), formatCount(r.plainWrite.aof))
	return t.format("Cost in Redis", "With the index", "Without the index")
}

// estimateTable scales the results linearly.
func (f *fleet) estimateTable() string {
	const instances, keys = 1000, 100 * million
	const scanDutyCycle = 0.05 // of the background scan for unresolved keys
	r := &f.redis
	scan := r.plainList.cpu * keys / float64(f.records)
	var t table
	t.add("Durable writes of the idle instances", formatCount(instances*r.idle.writes)+"/s")
	t.add("Redis CPU for the idle instances", fmt.Sprintf("%.2f cores", instances*r.idle.cpu))
	t.add("Redis connections of the idle instances", formatCount(instances*r.connections))
	for _, o := range f.outages {
		t.add(o.title(), fmt.Sprintf("%s dials/s, %s commands/s, %s connections",
			formatCount(instances*o.dials), formatCount(instances*o.commands), formatCount(instances*o.connections)))
	}
	t.add("PostgreSQL connections of the idle instances", formatCount(instances*f.postgres.idle/float64(f.onPostgres)))
	t.add("PostgreSQL connections after a stall, if all instances are busy", "at least "+formatCount(instances*f.postgres.peak/float64(f.loaded)))
	t.add(fmt.Sprintf("Redis CPU to list %d unknown outcomes with the index", crashedKeys), formatDuration(r.indexedList.cpu))
	t.add("Redis CPU to list them without the index", fmt.Sprintf("%.0f minutes", scan/60))
	t.add("Time from a crash to `idemproxy_unresolved_keys` with the index", fmt.Sprintf("%.0f s", r.detection.Seconds()))
	t.add("Time for one background scan without the index", fmt.Sprintf("at least %.0f hours", scan/scanDutyCycle/3600))
	return t.format(fmt.Sprintf("%s instances and %s keys", formatCount(instances), formatCount(keys)), "Estimate")
}
