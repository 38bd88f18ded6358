package integration

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"idemproxy/test/e2e/harness"
)

// OpenAI's SDK times out while the service generates an image of 2 MB. Its retry waits for that
// response, on another instance if the store is shared. A second call gets the finished record.
func TestOpenAISDKGetsImageAfterTimeout(t *testing.T) {
	image := base64.StdEncoding.EncodeToString(harness.RandomBody(1, 2_000_000))
	body := `{"created":1,"data":[{"b64_json":"` + image + `"}]}`
	recipe := guideSnippetIn(t, "docs/guides/clients.md", "(?s)### Clients without a stable key.*?\nroutes:\n(.*?)```")
	// The lease is never due for renewal, so only the mark of a disconnect counts as one. Only
	// the default in_flight writes that mark.
	routes := strings.Replace(without(recipe, "in_flight"), "/payments", "/v1/images/generations", 1) + "    lease: 1h\n"

	harness.ForEachStore(t, func(t *testing.T, s harness.Store) {
		for _, framing := range []string{"length", "chunked"} {
			t.Run(framing, func(t *testing.T) {
				g := harness.NewGate(t)
				up, first := harness.StartWithUpstream(t, s, harness.Gated(g, func(w http.ResponseWriter, _ *harness.UpstreamRequest) {
					w.Header().Set("Content-Type", "application/json")
					if framing == "length" {
						w.Header().Set("Content-Length", strconv.Itoa(len(body)))
					}
					io.WriteString(w, body)
				}), routes)
				second := first
				if s.Shared {
					second = harness.Start(t, harness.Config{Store: s, UpstreamURL: up.URL, Routes: routes})
				}

				cmd := nodeCommand(t, "openai-image.mjs", "INSTANCES="+first.Addr+","+second.Addr, "API_KEY="+harness.Unique("sk"))
				output := make(chan string, 1)
				go func() {
					out, err := cmd.CombinedOutput()
					if err != nil {
						out = fmt.Append(out, err)
					}
					output <- string(out)
				}()
				g.AwaitArrival(t)
				harness.Eventually(t, "the SDK to time out and retry", func() bool {
					var disconnects, waiting float64
					for _, p := range []*harness.Proxy{first, second} {
						disconnects += p.Metric(t, `idemproxy_store_duration_seconds_count{op="renew"}`)
						waiting += p.Waiting(t, "duplicate")
					}
					return disconnects > 0 && waiting > 0
				})
				g.Open()

				sum := fmt.Sprintf("%x", sha256.Sum256([]byte(image)))
				if got := harness.Receive(t, "the SDK's output", output); !slices.Equal(strings.Fields(got), []string{sum, sum}) {
					t.Errorf("want the image twice; the SDK's output:\n%s", got)
				}
				up.WantExecutions(t, 1)
			})
		}
	})
}
