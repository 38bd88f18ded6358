package main

import (
	"io"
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

// A row that the README lacks would never be checked.
func TestEveryRatioIsPublished(t *testing.T) {
	for _, f := range features() {
		for _, size := range []int{f.size, 10 * f.size} {
			if ratio, ok := publishedRatio(f, size); !ok || ratio <= 0 {
				t.Errorf("README.md has no ratio for %s with %d %s", f.name, size, f.unit)
			}
		}
	}
}

func TestDoubledRatioFailsRun(t *testing.T) {
	for name, tt := range map[string]struct {
		growth []float64 // of the successive measurements of the smaller size
		fails  bool
	}{
		"noise":         {[]float64{1.9}, false},
		"one outlier":   {[]float64{5, 1, 1}, false},
		"doubled":       {[]float64{2, 2, 2}, true},
		"one lucky run": {[]float64{3, 1, 3}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f := features()[0]
			f.measure = func(_ *lab, size int) (result, error) {
				ratio, _ := publishedRatio(f, size)
				if size == f.size {
					ratio *= tt.growth[0]
					tt.growth = tt.growth[1:]
				}
				return bytesResult(ratio, 1), nil
			}
			if err := printTable(t.Context(), io.Discard, "", []feature{f}, 1); (err != nil) != tt.fails {
				t.Errorf("got error %v, want an error: %v", err, tt.fails)
			}
		})
	}
}
