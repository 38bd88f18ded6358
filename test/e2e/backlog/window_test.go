package backlog

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"idemproxy/test/e2e/harness"
)

func newJob(host string) harness.Request {
	return harness.Request{Target: "/job", Host: host, Key: harness.NewKey(), Body: harness.Unique("job")}
}

// wantNewKeysToPass checks that n new keys run without queueing while the jobs are held, and that
// the jobs run afterward. Impatient clients would give up in the queue.
func (s *shop) wantNewKeysToPass(t *testing.T, n int, jobs []payment) {
	t.Helper()
	s.gate.AwaitArrival(t)
	s.wantLostAtMost(t, 0, paySteadily(s.Proxy, n, 20*time.Millisecond))
	s.AwaitInFlight(t, 0)
	queued := int(s.Metric(t, `idemproxy_waits_total{reason="backlog",result="resumed",route="payments"}`))
	t.Logf("%d of %d new keys were queued", queued, n)
	if queued > n/5 {
		t.Error("want only the few keys to be queued whose claims a busy machine has made late")
	}
	s.gate.Open()
	s.wantLostAtMost(t, 0, jobs)
}

// There is no outage. A stranger collects rejected keys on an unknown host, and repeats them all on
// the real one, just after a bad request has raised a false alarm there. The alarm delays them for
// at most 100 ms.
func TestStrangersKeysDelayNoOtherKey(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Impatient)
	harness.Eventually(t, "the unknown host to be down", func() bool {
		return harness.ParseProblem(s.Send(t, newJob(unknownHost))).Code == "upstream_unreachable"
	})
	jobs := make([]payment, 200)
	for i := range jobs {
		time.Sleep(25 * time.Millisecond)
		job := newJob(unknownHost)
		jobs[i] = payment{job, s.SendAsync(job)}
	}
	for _, job := range jobs {
		job.Wait(t).WantRejected(t, 502, "upstream_unreachable")
	}

	// The connections are opened in advance, so that the repeats arrive during the alarm.
	conns := make([]*harness.Conn, len(jobs))
	for i := range conns {
		conns[i] = s.Dial(t)
	}
	probe := harness.NewGate(t)
	s.up.SetProbeHandler(harness.Gated(probe, s.handle))
	s.up.SetHandler(harness.TruncateResponse())
	s.Send(t, newJob("")).WantRejected(t, 502, "upstream_failed")
	s.up.SetHandler(s.handle)
	// New keys wait for the probe for only 100 ms. Holding it until all repeats have arrived could
	// make it time out on a busy machine.
	time.AfterFunc(time.Second, probe.Open)
	for i, c := range conns {
		job := &jobs[i]
		job.Host = ""
		c.Send(t, string(job.Bytes()))
		go func() {
			res, err := c.Reader.ReadResponse(job.Request)
			// On a busy machine, the proxy may not connect to the service within outage_timeout.
			job.Pending <- s.retryWhileUnreachable(job.Request, harness.Result{Response: res, Err: err})
		}()
	}
	s.AwaitMetricAtLeast(t, `in_flight{route="jobs"}`, float64(len(jobs)))
	s.wantNewKeysToPass(t, 50, jobs)
}

// The outage lasts for several times outage_timeout, and each job retries until the service is
// back.
func TestOldJobsDelayNoNewKey(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Impatient)
	s.port.Close()
	var jobs []payment
	for range 40 {
		time.Sleep(200 * time.Millisecond)
		job := payment{newJob(""), make(harness.Pending, 1)}
		jobs = append(jobs, job)
		go func() { job.Pending <- s.retryWhileUnreachable(job.Request, <-s.SendAsync(job.Request)) }()
	}
	listen(t, s.port)
	s.wantNewKeysToPass(t, 100, jobs)
}

// retryWhileUnreachable retries r while the proxy rejects it with upstream_unreachable, and returns
// the final result. got is the result of the first attempt.
func (s *shop) retryWhileUnreachable(r harness.Request, got harness.Result) harness.Result {
	for got.Err == nil && harness.ParseProblem(got.Response).Code == "upstream_unreachable" {
		got = <-s.SendAsync(r)
	}
	return got
}

// restartUnderLoad sends 30 payments a second while the port is closed for three seconds, and for
// five seconds afterward. During that time, each takes the given latency. Those that don't fit into
// the pool go to overflow.
func (s *shop) restartUnderLoad(t *testing.T, latency time.Duration, poolSize int, overflow harness.Handler) []payment {
	t.Helper()
	const interval = time.Second / 30
	over := make(chan struct{})
	defer close(over)
	s.up.SetHandler(pooled(poolSize, func(w http.ResponseWriter, r *harness.UpstreamRequest) {
		select {
		case <-time.After(latency):
		case <-over:
		case <-r.Ctx.Done():
			return
		}
		s.handle(w, r)
	}, overflow))
	s.port.Close()
	delayed := paySteadily(s.Proxy, int(3*time.Second/interval), interval)
	s.AwaitWaitingFor(t, "upstream", float64(len(delayed)))
	listen(t, s.port)
	var live []payment
	for began := time.Now(); time.Since(began) < 5*time.Second; time.Sleep(interval) {
		// so that a stall of the machine causes no burst
		if len(live)-answered(live) < int(latency/interval) {
			live = append(live, pay(s.Proxy))
		}
	}
	return append(delayed, live...)
}

// At its usual 600 ms for each payment, the service is 30% busy. After a restart, it is 2.5 times
// slower.
func TestColdServiceLosesNothing(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Patient)
	s.wantLostAtMost(t, 0, s.restartUnderLoad(t, 1500*time.Millisecond, 60, harness.Text(500, "pool exhausted")))
}

// The usual load takes 60% of the service's memory. When the memory runs out, all running requests
// are aborted.
func TestBacklogDoesNotCrashService(t *testing.T) {
	t.Parallel()
	s := startShop(t, harness.Patient)
	var crashes atomic.Int64
	s.wantLostAtMost(t, 0, s.restartUnderLoad(t, time.Second, 50, func(http.ResponseWriter, *harness.UpstreamRequest) {
		crashes.Add(1)
		s.port.Cut()
	}))
	if n := crashes.Load(); n > 0 {
		t.Errorf("the service crashed %d times", n)
	}
}
