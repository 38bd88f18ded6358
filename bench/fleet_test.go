package main

import (
	"math"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

func TestFleet(t *testing.T) {
	testenv.SkipShort(t, "builds the program")
	for _, program := range []string{"redis-server", "initdb", "prometheus"} {
		testenv.RequireProgram(t, program)
	}
	b, err := parse([]string{"-only", "fleet", "-rounds", "1", "-time", "100ms", "-records", "5000"})
	if err != nil {
		t.Fatal(err)
	}
	f := b.fleet
	f.onRedis, f.onPostgres, f.loaded, f.lease, f.window = 3, 3, 2, 5*time.Second, 3*time.Second
	t.Cleanup(b.stop)
	if err := b.run(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, count := range []struct {
		name             string
		got, least, most float64
	}{
		{"commands to list with the index", f.redis.indexedList.commands, crashedKeys, 1000},
		{"commands to list without the index", f.redis.plainList.commands, 5000, math.Inf(1)},
		{"AOF bytes per request for the index", f.redis.indexedWrite.aof - f.redis.plainWrite.aof, 100, 400},
		{"dials per second while Redis is down", f.outages[1].dials, 0.1, math.Inf(1)},
		{"commands per second while Redis is loading", f.outages[3].commands, 0.1, math.Inf(1)},
		{"critical alerts", float64(f.redis.alerts), 1, 1},
		{"PostgreSQL connections at the peak", f.postgres.peak, 2, 20},
	} {
		if count.got < count.least || count.got > count.most {
			t.Errorf("got %.0f %s, want %.0f to %.0f", count.got, count.name, count.least, count.most)
		}
	}
}
