package page

import (
	"fmt"
	"testing"
)

// countPauses runs a separate copy of scan.js against a listing with a given number of pages and of
// results on each. The listing responds immediately, so a timer can fire between two requests only
// if the scan pauses.
const countPauses = `import("/scan.js?%[1]d-%[2]d").then(async (scan) => {
	const pages = %[1]d, keys = Array(%[2]d).fill({ state: "unknown", key_hash: "a" });
	let requests = 0, pauses = 0, timer;
	const call = async () => {
		clearTimeout(timer);
		if (++requests < 2 * pages) timer = setTimeout(() => pauses++);
		return { keys, next: requests %% pages ? "more" : "" };
	};
	while (!scan.isComplete()) await scan.advanceScan(call);
	return pauses;
})`

func TestLongScanIsThrottled(t *testing.T) {
	t.Parallel()
	p := start(t, setup{upstream: newUpstream(t).URL, routes: routes, readOnly: true})
	b := open(t, p.control, "/", "")
	for _, tt := range []struct {
		name                 string
		pages, results, want int
	}{
		{"a small store", 11, 1, 0},
		{"many results from an index", 21, 1000, 0},
		{"a large store without an index", 21, 1, 20},
	} {
		if got := js[int](b, fmt.Sprintf(countPauses, tt.pages, tt.results)); got != tt.want {
			t.Errorf("%s: got %d pauses, want %d", tt.name, got, tt.want)
		}
	}
}
