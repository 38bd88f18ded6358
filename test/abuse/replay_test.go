package abuse

import (
	"bytes"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"idemproxy/test/e2e/harness"
)

func TestUnreadReplays(t *testing.T) {
	for _, size := range []int{900_000, 30_000_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			scenario{
				Description: fmt.Sprintf("500 clients request the replay of a %g MB response and read nothing", float64(size)/1e6),
				Config:      redisConfig(t, "  - {name: export, path: /export, max_response_body: 64MiB}"), Upstream: respondChunked(size, new(atomic.Int64)),
				MayReject: true, // replays count as running requests until the store has answered
			}.run(t, func(p *harness.Proxy) {
				req := harness.Request{Target: "/export", Key: harness.NewKey()}
				p.SendAndReplay(t, req, http.StatusOK)
				for range 500 {
					dialAttacker(t, p, string(req.Bytes()))
				}
				awaitPlateau(t, p)
			})
		})
	}
}

// Each replay decompresses its own copy of the record, even if it is then rejected.
func TestUnreadCompressedReplays(t *testing.T) {
	body := bytes.Repeat([]byte("compressible "), 75_000)
	for _, store := range []string{"memory", "redis"} {
		t.Run(store, func(t *testing.T) {
			var config harness.Config
			if store == "redis" {
				config = redisConfig(t, "")
			}
			config.Routes = "  - {name: export, path: /export}"
			scenario{
				Description: fmt.Sprintf("1,000 clients request the replay of a compressible 1 MB response in %#q and read nothing", store),
				Config:      config, Upstream: func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(body) },
				MayReject: true,
			}.run(t, func(p *harness.Proxy) {
				req := harness.Request{Target: "/export", Key: harness.NewKey()}
				p.SendAndReplay(t, req, http.StatusOK)
				for range 1000 {
					dialAttacker(t, p, string(req.Bytes()))
				}
				awaitPlateau(t, p)
			})
		})
	}
}
