package limits

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestParsersWaitOnlyForTheirOwnSize(t *testing.T) {
	long := strings.Repeat("&", 60_000)
	for name, medium := range map[string]struct {
		request *http.Request
		body    int
	}{
		"query":  {&http.Request{RequestURI: long}, 0},
		"header": {&http.Request{Header: http.Header{"Cookie": {long}}}, 0},
		"body":   {new(http.Request), len(long)},
		"both":   {&http.Request{RequestURI: long}, len(long)},
	} {
		synctest.Test(t, func(t *testing.T) {
			const clients = 2000
			p := NewParsers()
			wantConcurrent := func(r *http.Request, body, want int) {
				t.Helper()
				var parsing atomic.Int64
				for range clients {
					go p.Do(r, body, func() {
						parsing.Add(1)
						<-t.Context().Done()
					})
				}
				synctest.Wait()
				if got := int(parsing.Load()); got != want {
					t.Errorf("%s: got %d concurrent parsers, want %d", name, got, want)
				}
			}
			wantConcurrent(new(http.Request), 10<<20, max(cap(p.large)/2, 1))
			wantConcurrent(new(http.Request), 2<<20, cap(p.large)-cap(p.huge))
			wantConcurrent(medium.request, medium.body, cap(p.medium))
			wantConcurrent(&http.Request{RequestURI: "/pay"}, 1<<10, clients)
		})
	}
}
