package semisync_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/semisync"
)

// A server is a master whose replicas the test controls. It is also a change that the master has.
type server struct {
	master       semisync.Master
	prompt, asks atomic.Int64
	refuses      atomic.Bool
}

// start returns a server with the given number of replicas. Its trials end with the test.
func start(t *testing.T, replicas int) *server {
	s := new(server)
	s.prompt.Store(int64(replicas))
	s.master.Observe(semisync.Status{RunID: "a", Replicas: replicas, HadReplica: replicas > 0})
	t.Cleanup(func() {
		s.refuses.Store(true)
		time.Sleep(time.Second)
	})
	return s
}

func (s *server) Master() *semisync.Master { return &s.master }
func (*server) Repeat() bool               { return true }

func (s *server) Ask(replicas int) semisync.Answer {
	s.asks.Add(1)
	if s.refuses.Load() {
		return semisync.Answer{HasChange: true, Refused: true}
	}
	if int(s.prompt.Load()) < replicas {
		time.Sleep(semisync.MaxLag)
	}
	return semisync.Answer{HasChange: true, Replicas: int(s.prompt.Load())}
}

// write makes a change as a store would, and checks its wait and the resulting report.
func (s *server) write(t *testing.T, lease, wantWait time.Duration, wantBehind int) {
	t.Helper()
	began := time.Now()
	if err := semisync.Await(t.Context(), began.Add(semisync.Limit(lease)), s); err != nil {
		t.Fatal(err)
	}
	if wait, behind := time.Since(began), s.master.Behind(); wait < wantWait || wait > wantWait+2*semisync.MaxLag || behind != wantBehind {
		t.Fatalf("waited %v with %d replicas behind, want %v and %d", wait, behind, wantWait, wantBehind)
	}
	if s.master.BeginTrial() {
		go s.master.Try(s.Ask)
	}
}

func TestEachReplicaThatKeepsUpIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 2)
		s.write(t, 0, 0, 0)
		s.prompt.Store(1)
		s.write(t, 0, semisync.Patience, 1)
		s.write(t, 0, 0, 1)
		s.prompt.Store(0)
		s.write(t, 0, semisync.Patience-semisync.MaxLag, 2)
		s.write(t, 0, 0, 2)
	})
}

// A rolling update fails over as soon as the replica is back, perhaps before the next request.
func TestIdleInstanceNoticesReturningReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.prompt.Store(0)
		s.write(t, 0, semisync.Patience, 1)
		time.Sleep(5 * time.Minute)
		s.prompt.Store(1)
		time.Sleep(3 * semisync.MaxLag)
		s.prompt.Store(0)
		s.write(t, 0, semisync.Patience, 1)
	})
}

func TestRemovedReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 3)
		s.write(t, 0, 0, 0)
		s.prompt.Store(0)
		s.write(t, 0, semisync.Patience, 3)
		time.Sleep(time.Hour)
		s.master.Observe(semisync.Status{RunID: "a"})
		asks := s.asks.Load()
		time.Sleep(time.Hour)
		if n := s.asks.Load() - asks; n > 0 {
			t.Errorf("an idle instance made %d more trials", n)
		}
		s.write(t, 0, 0, 1) // the last one stays missing
	})
}

func TestShortLeaseIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.prompt.Store(0)
		s.write(t, 2*time.Second, time.Second-2*semisync.MaxLag, 1)
		s.write(t, time.Minute, 2*time.Second, 1) // other routes still wait
	})
}

func TestRefusalDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.refuses.Store(true)
		s.write(t, 0, 0, 1)
	})
}

func TestBackupToolDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, 0)
		s.master.Observe(semisync.Status{RunID: "a", Replicas: 1, HadReplica: true})
		s.write(t, 0, 0, 1)
		s.master.Observe(semisync.Status{RunID: "a"})
		s.write(t, 0, 0, 0)
	})
}

func TestNewMasterWithoutReplica(t *testing.T) {
	for promoted, wait := range map[bool]time.Duration{true: 0, false: semisync.Patience} {
		synctest.Test(t, func(t *testing.T) {
			s := start(t, 0)
			s.master.Observe(semisync.Status{RunID: "b", HadReplica: true, Promoted: promoted})
			s.write(t, 0, wait, 1)
		})
	}
}
