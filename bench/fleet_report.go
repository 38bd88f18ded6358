package main

import (
	"fmt"
	"runtime"
	"time"
)

// fleetSections returns the names of the sections that the fleet generates, in order.
func fleetSections() []string { return []string{"fleet", "index"} }

// publish prints the fleet's results and, with -write, updates their tables.
func (f *fleet) publish() error {
	for i, text := range []string{f.resultTable(), f.indexTable()} {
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
