package abuse

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestNoAttack(t *testing.T) {
	scenario{Description: "No attack"}.run(t, func(*harness.Proxy) {})
}

// TestLoadBalancerIsNotThrottled sends ordinary traffic through a single HTTP/2 connection. Each
// round has 200 concurrent requests, which the upstream holds until all of them have arrived.
func TestLoadBalancerIsNotThrottled(t *testing.T) {
	const rounds, streams = 10, 200
	var arrived atomic.Int64
	var all [rounds]chan struct{}
	for i := range all {
		all[i] = make(chan struct{})
	}
	upstream := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		n := arrived.Add(1)
		if n%streams == 0 {
			close(all[(n-1)/streams])
		}
		select {
		case <-all[(n-1)/streams]:
			_, _ = w.Write(harness.RandomBody(int(n), 10_000))
		case <-r.Context().Done():
		}
	}
	scenario{Description: "200 concurrent requests with 4 kB of cookies on one HTTP/2 connection, all served", Upstream: upstream}.run(t, func(p *harness.Proxy) {
		client := harness.H2CClient(t)
		client.Transport.(*http.Transport).MaxConnsPerHost = 1
		for round := 0; round < rounds && !t.Failed(); round++ {
			var requests sync.WaitGroup
			for i := range streams {
				requests.Go(func() {
					req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+p.Addr+[]string{"/pay", "/search"}[i%2], strings.NewReader(strings.Repeat("x", 2000)))
					req.Header.Set("Cookie", "session="+strings.Repeat("c", 4000))
					req.Header.Set("Idempotency-Key", harness.NewKey())
					res, err := client.Do(req)
					if err != nil {
						t.Error(err)
						return
					}
					defer res.Body.Close()
					if _, err := io.Copy(io.Discard, res.Body); err != nil || res.StatusCode != http.StatusOK {
						t.Errorf("got status %d and error %v, want 200", res.StatusCode, err)
					}
				})
			}
			requests.Wait()
		}
	})
}
