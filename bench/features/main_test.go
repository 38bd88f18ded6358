package main

import (
	"io"
	"os"
	"path/filepath"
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

// A row that ratios.csv lacks would never be checked.
func TestEveryRatioIsPublished(t *testing.T) {
	for _, f := range features() {
		for _, size := range []int{f.size, 10 * f.size} {
			if ratio, ok := publishedRatio(f, size); !ok || ratio <= 0 {
				t.Errorf("ratios.csv has no ratio for %s with %d %s", f.name, size, f.unit)
			}
		}
	}
}

func TestPublishReplacesOnlyMeasuredRows(t *testing.T) {
	f := features()[0]
	file := filepath.Join(t.TempDir(), "ratios.csv")
	if err := publish(file, []measurement{{f, f.size, bytesResult(7, 2)}}, "9.9.9"); err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}

	oldCells := strings.Join(publishedRow(f, f.size)[3:], ",")
	if want := strings.Replace(ratiosText, oldCells, "3.5,9.9.9", 1); string(got) != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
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
			if _, err := printTable(t.Context(), io.Discard, "", []feature{f}, 1); (err != nil) != tt.fails {
				t.Errorf("got error %v, want an error: %v", err, tt.fails)
			}
		})
	}
}
