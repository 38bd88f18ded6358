// Package outage counts the operations that an outage costs behind real gateways and with real
// databases. Run the tests with "make test SUITE=integration". A test in test/deploy/forms also
// uses this package's Client.
package outage

import (
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/support/testenv"
)

const (
	retryDelay = 50 * time.Millisecond
	// probeTimeout is the longest that the proxy takes to notice an outage after a failed request.
	probeTimeout = 10 * time.Second
)

var waitingMetric = regexp.MustCompile(`(?m)^idemproxy_waiting\{reason="upstream".*\} (\d+)$`)

// A Client sends operations through the proxy, each with its own key and the form body "item=NAME".
// It retries until it gets a success, a replayed error, or "X-Should-Retry: false". Only the test's
// goroutine may use it.
type Client struct {
	URL       string
	Hosts     []string     // Host headers, used in turn; empty for the host of URL
	AdminAddr string       // the proxy's admin listener
	Log       fmt.Stringer // the proxy's log
	FixedKeys bool         // use the items as keys, instead of random ones

	operations []*operation
	running    sync.WaitGroup
	finished   atomic.Int64
}

type operation struct {
	item, key, host string
	attempts        int
	succeeded       bool
}

// Start begins n operations concurrently.
func (c *Client) Start(t *testing.T, n int) {
	for range n {
		op := &operation{item: fmt.Sprintf("order-%04d", len(c.operations)), key: rand.Text()}
		if c.FixedKeys {
			op.key = op.item
		}
		if len(c.Hosts) > 0 {
			op.host = c.Hosts[len(c.operations)%len(c.Hosts)]
		}
		c.operations = append(c.operations, op)
		c.running.Go(func() {
			defer c.finished.Add(1)
			deadline := time.Now().Add(testenv.Timeout)
			for c.attempt(t, op) && t.Context().Err() == nil && time.Now().Before(deadline) {
				time.Sleep(retryDelay)
			}
		})
	}
}

// attempt sends op once, and reports whether to retry it.
func (c *Client) attempt(t *testing.T, op *operation) (retry bool) {
	op.attempts++
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, c.URL, strings.NewReader("item="+op.item))
	if err != nil {
		return false
	}
	req.Host = op.host
	req.Close = true
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.Header.Set("Idempotency-Key", op.key)
	res, err := (&http.Client{Timeout: testenv.Timeout}).Do(req)
	if err != nil {
		return true
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil {
		return true
	}
	op.succeeded = res.StatusCode == http.StatusCreated
	return !op.succeeded && res.Header.Get("X-Idempotent-Replay") == "" && res.Header.Get("X-Should-Retry") != "false"
}

// Send performs n operations, one after the other.
func (c *Client) Send(t *testing.T, n int) {
	for range n {
		c.Start(t, 1)
		c.running.Wait()
	}
}

// AwaitHealthPath waits until the probe that follows the first success has passed. An outage that
// began earlier would make the proxy ignore health_path.
func (c *Client) AwaitHealthPath(t *testing.T) {
	t.Helper()
	testenv.Eventually(t, "health_path to pass", func() bool { return strings.Contains(c.Log.String(), "health_path answers") })
	time.Sleep(200 * time.Millisecond) // the least time between two probes that 500s start
}

// SendDuringOutage begins n operations, each once the earlier ones have ended or are waiting in the
// proxy. The second also waits until the proxy has had time for a probe, so the losses don't depend
// on the machine's speed.
func (c *Client) SendDuringOutage(t *testing.T, n int) {
	t.Helper()
	for i := range n {
		c.Start(t, 1)
		testenv.Eventually(t, "every operation to end or wait", func() bool {
			return int(c.finished.Load())+c.waiting() >= len(c.operations)
		})
		if i == 0 && !testenv.Poll(probeTimeout, func() bool { return strings.Contains(c.Log.String(), "upstream is down") }) {
			t.Log("the proxy has not noticed the outage")
		}
	}
}

// waiting returns the number of requests that wait for the upstream, or 0 if the metric is
// unavailable.
func (c *Client) waiting() (n int) {
	res, err := http.Get("http://" + c.AdminAddr + "/metrics")
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	for _, m := range waitingMetric.FindAllSubmatch(text, -1) {
		onRoute, _ := strconv.Atoi(string(m[1]))
		n += onRoute
	}
	return n
}

// WantFailedAtMost waits for all operations to end. It checks that none was executed twice, and
// that at most limit have failed, for the client or in the service's records. The executions
// function counts an item in those records.
func (c *Client) WantFailedAtMost(t *testing.T, limit int, executions func(item string) int) {
	t.Helper()
	c.running.Wait()
	var failed, lost, duplicated int
	for _, op := range c.operations {
		n := executions(op.item)
		if n == 0 || !op.succeeded {
			failed++
		}
		if n == 0 {
			lost++
		}
		if n > 1 {
			duplicated++
		}
		if n == 0 && op.succeeded {
			t.Errorf("%s succeeded for the client, but the service has no record of it", op.item)
		}
	}
	t.Logf("of %d operations, %d failed (%d never ran) and %d were duplicated", len(c.operations), failed, lost, duplicated)
	if failed > limit || duplicated > 0 {
		t.Errorf("want at most %d failed and none duplicated", limit)
	}
}
