package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const clients = 30

// A load is a traffic generator that sends requests to a Service, using each idempotency key twice.
// Like kube-proxy, it routes each new connection to one of the Service's current pods. Half of the
// clients keep their connections alive, even to terminating pods; the rest open a new connection
// for each request. Automatic retries in net/http are disabled.
type load struct {
	service   string
	selector  string // selects the pods that log each execution
	container string // the container that writes that log
	kills     bool   // if true, pods are killed during the load, so failed requests are expected and retried

	before   int64    // the last key number used by earlier loads
	executed sync.Map // maps a key number (sent as the payment amount) to its execution count (*atomic.Int64)
	next     atomic.Int64
	recorded atomic.Int64 // keys that got two identical 201 responses
	unknown  atomic.Int64 // keys with an unknown outcome
	failures atomic.Int64 // requests that failed
	mu       sync.Mutex
	firstErr error
}

// number generates key numbers that are unique across loads.
var number atomic.Int64

// underLoad calls do while l generates traffic and then verifies l's results.
func (in *installation) underLoad(ctx context.Context, l *load, do func() error) error {
	follow, stopFollowing := context.WithCancel(ctx)
	defer stopFollowing()
	l.before = number.Load()
	go l.count(follow, in)
	calling, stopCalling := context.WithCancel(ctx)
	var done sync.WaitGroup
	for i := range clients {
		done.Go(func() {
			c := l.client(in, i%2 == 0)
			defer c.CloseIdleConnections()
			for calling.Err() == nil {
				l.pay(ctx, c)
			}
		})
	}
	time.Sleep(3 * time.Second)
	err := do()
	time.Sleep(3 * time.Second)
	stopCalling()
	done.Wait()
	time.Sleep(2 * time.Second) // wait for the last log lines
	return errors.Join(err, l.verify())
}

// verify prints the load's totals and returns an error if they violate a guarantee.
func (l *load) verify() error {
	executions, twice := 0, 0
	l.executed.Range(func(_, n any) bool {
		executions++
		if n.(*atomic.Int64).Load() > 1 {
			twice++
		}
		return true
	})
	fmt.Printf("%d keys, each sent twice: %d got two identical 201 responses, %d outcome_unknown; %d failed requests; %d executed, %d of them more than once\n",
		l.next.Load(), l.recorded.Load(), l.unknown.Load(), l.failures.Load(), executions, twice)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.firstErr != nil:
		return l.firstErr
	case twice > 0:
		return errors.New("a key was executed more than once")
	case !l.kills && (l.failures.Load() > 0 || l.unknown.Load() > 0):
		return errors.New("requests failed")
	case l.next.Load() == 0 || l.recorded.Load()+l.unknown.Load() != l.next.Load():
		return errors.New("keys without a response")
	case int64(executions) < l.recorded.Load() || int64(executions) > l.next.Load():
		return errors.New("the numbers of executions and responses don't match")
	default:
		return nil
	}
}

func (l *load) failf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.firstErr == nil {
		l.firstErr = fmt.Errorf(format, args...)
	}
}

// pay sends a payment with a new key, retrying until it gets a final response. It then verifies
// that one more retry gets a replay.
func (l *load) pay(ctx context.Context, c *http.Client) {
	n := number.Add(1)
	l.next.Add(1)
	first := l.sendUntilFinal(ctx, c, n)
	if first.code == "outcome_unknown" {
		l.unknown.Add(1)
		return
	}
	second := l.sendUntilFinal(ctx, c, n)
	if first.status != 201 || second.status != 201 || !bytes.Equal(first.body, second.body) || !second.replayed {
		l.failf("key %d: %d %s, then %d %s (replayed: %v)", n, first.status, first.body, second.status, second.body, second.replayed)
		return
	}
	l.recorded.Add(1)
}

type response struct {
	status   int
	code     string
	replayed bool
	body     []byte
}

// sendUntilFinal retries payment number n until it gets a response other than in_progress. If
// l.kills is set, it also retries 5xx responses. It returns the zero response after two minutes.
func (l *load) sendUntilFinal(ctx context.Context, c *http.Client, n int64) response {
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		a, err := post(ctx, c, l.service, n, "kube-"+strconv.FormatInt(n, 10))
		switch {
		case err != nil:
			l.failures.Add(1)
			if !l.kills {
				l.failf("key %d: %v", n, err)
			}
		case a.code == "in_progress" || l.kills && a.status >= 500:
		default:
			return a
		}
	}
	return response{}
}

// client returns an HTTP client that connects to a random ready pod of the Service.
func (l *load) client(in *installation, noKeepAlive bool) *http.Client {
	return &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: noKeepAlive, DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
		pods := in.cluster.pods(in.namespace, l.service)
		if len(pods) == 0 {
			return nil, errors.New("the Service has no pods")
		}
		return (&net.Dialer{Timeout: 3 * time.Second}).DialContext(ctx, network, pods[rand.IntN(len(pods))])
	}}}
}

var singleUseClient = &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}

func post(ctx context.Context, c *http.Client, host string, amount int64, key string) (response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+host+"/payments?slow=20ms", bytes.NewReader(fmt.Appendf(nil, `{"amount": %d}`, amount)))
	if err != nil {
		return response{}, err
	}
	req.GetBody = nil // prevent net/http from retrying when the connection closes
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	res, err := c.Do(req)
	if err != nil {
		return response{}, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	var problem struct{ Code string }
	_ = json.Unmarshal(body, &problem) // only the proxy's error responses have a code
	return response{res.StatusCode, problem.Code, res.Header.Get("X-Idempotent-Replay") == "true", body}, err
}

func postWithoutKey(ctx context.Context, pod string) int {
	a, err := post(ctx, singleUseClient, pod, 0, "")
	if err != nil {
		return 0
	}
	return a.status
}

var charge = regexp.MustCompile(`charge no\. \d+, \w+, amount (\d+)`)

// count tallies executions by following the logs of all upstream pods, including pods that start
// later.
func (l *load) count(ctx context.Context, in *installation) {
	followed := map[string]bool{}
	for ctx.Err() == nil {
		pods, _ := in.pods(ctx, l.selector)
		for _, pod := range pods {
			if !followed[pod] {
				followed[pod] = true
				go l.follow(ctx, in, pod)
			}
		}
		time.Sleep(500 * time.Millisecond)
	}
}

func (l *load) follow(ctx context.Context, in *installation, pod string) {
	cmd := exec.CommandContext(ctx, "kubectl", "--namespace", in.namespace, "logs", "--follow", pod, "-c", l.container)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		l.failf("follow the log of %s: %w", pod, err)
		return
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		m := charge.FindStringSubmatch(lines.Text())
		if m == nil {
			continue
		}
		if number, err := strconv.ParseInt(m[1], 10, 64); err == nil && number > l.before {
			n, _ := l.executed.LoadOrStore(number, new(atomic.Int64))
			n.(*atomic.Int64).Add(1)
		}
	}
	_ = cmd.Wait() // kubectl exits when the pod does
}
