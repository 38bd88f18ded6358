package main

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"idemproxy/test/support/testenv"
)

func TestMain(m *testing.M) {
	serveFloorIfRequested()
	testenv.ExitUnlessSuite(m)
	os.Exit(m.Run())
}

// TestFeatures runs every measurement at small sizes. Each one checks its feature's results.
func TestFeatures(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("reads CPU times from /proc")
	}
	program := testenv.RequireBinary(t)
	testenv.RequireProgram(t, "redis-server")
	for _, f := range features() {
		t.Run(f.name, func(t *testing.T) {
			var table strings.Builder
			if err := run(t.Context(), []string{"-program", program, "-scale", "0.02", "-only", "^" + f.name + "$"}, &table); err != nil {
				t.Fatal(err)
			}
			if rows := strings.Count(table.String(), "| "+f.title+" |"); rows != 2 {
				t.Errorf("got %d rows, want 2:\n%s", rows, &table)
			}
		})
	}
}
