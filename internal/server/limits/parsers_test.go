package limits

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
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

// If each huge body waited for the whole queue of large ones, a flood of those would starve it.
func TestLargeBodiesDoNotStarveHugeOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const uploads = 10
		p, parse := NewParsers(), func() { time.Sleep(time.Second) }
		var flood sync.WaitGroup
		for range 100 * cap(p.large) {
			flood.Go(func() { p.DoBody(1<<20, parse) })
		}
		synctest.Wait()

		start := time.Now()
		for range uploads {
			p.DoBody(10<<20, parse)
		}
		if took := time.Since(start); took > 3*uploads*time.Second {
			t.Errorf("%d huge bodies took %v of virtual time, want at most 3s each", uploads, took)
		}
		flood.Wait()
	})
}
