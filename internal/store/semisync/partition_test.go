package semisync_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/semisync"
)

// testify lets a Sentinel that counts the given number of Sentinels say that it has just heard from
// the master.
func (s *server) testify(sentinel, counts int, resetAt time.Time) {
	time.Sleep(time.Millisecond)
	s.master.Hear(semisync.Testimony{
		Sentinel: strconv.Itoa(sentinel), Master: "a", HeardAt: time.Now(), ResetAt: resetAt, Count: counts, Quorum: 2,
	})
}

var longAgo = time.Unix(0, 0)

// startWatched returns a server with two replicas, and a Sentinel for each of the counts.
func startWatched(t *testing.T, counts ...int) *server {
	s := start(t, 2)
	s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2})
	for sentinel, n := range counts {
		s.testify(sentinel, n, longAgo)
	}
	time.Sleep(10 * time.Second)
	return s
}

// silence makes the given number of replicas fall silent, and waits until they are given up.
func (s *server) silence(t *testing.T, replicas int) {
	t.Helper()
	s.prompt.Store(int64(2 - replicas))
	s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2, Silent: replicas})
	s.write(t, 0, semisync.Patience, replicas)
}

func (s *server) wantCutOff(t *testing.T, want bool) {
	t.Helper()
	if got := s.master.CutOff(); got != want {
		t.Errorf("CutOff() = %v, want %v", got, want)
	}
}

func TestWhoMustVouch(t *testing.T) {
	for name, tt := range map[string]struct {
		counts  []int // what each Sentinel counts
		vouches int   // how many of them hear from the master during the silence
		want    bool
	}{
		"no Sentinel":            {nil, 0, false},
		"a single Sentinel":      {[]int{1}, 0, false},
		"too few ever answered":  {[]int{3}, 0, false},
		"one of three":           {[]int{3, 3, 3}, 1, true},
		"two of three":           {[]int{3, 3, 3}, 2, false},
		"one of two":             {[]int{2, 2}, 1, false},
		"two of five":            {[]int{5, 5, 5, 5, 5}, 2, true},
		"three with stale peers": {[]int{9, 8, 7, 6, 5}, 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			for silent := 1; silent <= 2; silent++ {
				synctest.Test(t, func(t *testing.T) {
					s := startWatched(t, tt.counts...)
					time.AfterFunc(time.Second, func() {
						for sentinel := range tt.vouches {
							s.testify(sentinel, tt.counts[sentinel], longAgo)
						}
					})
					s.silence(t, silent)
					s.wantCutOff(t, tt.want)
				})
			}
		})
	}
}

func TestSentinelsThatStoppedAnsweringAreNotAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWatched(t, 3, 3, 3)
		time.Sleep(3 * time.Minute)
		s.silence(t, 2)
		s.wantCutOff(t, false)
	})
}

// An earlier stall has used up most of the patience, but the Sentinels need over a second to vouch.
func TestSecondStallLetsSentinelsVouch(t *testing.T) {
	const firstStall, vouchTime = semisync.Patience - 500*time.Millisecond, 1500 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		s := startWatched(t, 3, 3, 3)
		s.prompt.Store(1)
		time.AfterFunc(firstStall, func() { s.prompt.Store(2) })
		s.write(t, 0, firstStall, 0)

		time.Sleep(10 * time.Second)
		s.prompt.Store(1)
		s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2, Silent: 1})
		time.AfterFunc(vouchTime, func() {
			s.testify(0, 3, longAgo)
			s.testify(1, 3, longAgo)
		})
		s.write(t, 0, semisync.Patience, 1)
		s.wantCutOff(t, false)
	})
}

// A replica is already a little behind when the partition begins, and the other side's Sentinel has
// just heard from the master.
func TestPartitionJustAfterStallHasBegun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWatched(t, 3, 3, 3)
		time.AfterFunc(400*time.Millisecond, func() { s.testify(1, 3, longAgo) })
		time.AfterFunc(2*time.Second, func() { s.testify(0, 3, longAgo) })
		s.silence(t, 2)
		s.wantCutOff(t, true)
	})
}

// No change has waited since the replicas were last behind, so that stall has never ended.
func TestPartitionLongAfterStallHasBegun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWatched(t, 3, 3, 3)
		s.prompt.Store(0)
		s.wantUnconfirmed(t, time.Second)
		time.Sleep(time.Minute)
		s.testify(0, 3, longAgo)
		s.testify(1, 3, longAgo)

		time.Sleep(time.Second)
		s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2, Silent: 2})
		s.write(t, 0, semisync.Patience-900*time.Millisecond, 2)
		s.wantCutOff(t, true)
	})
}

// The first change comes so late in the partition that repl-timeout ends during its wait.
func TestMasterStopsListingSilentReplicas(t *testing.T) {
	for silent := 1; silent <= 2; silent++ {
		synctest.Test(t, func(t *testing.T) {
			s := startWatched(t, 3, 3, 3)
			unlist := func() { s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2 - silent}) }
			time.AfterFunc(time.Second, unlist)
			s.silence(t, silent)
			unlist()
			s.wantCutOff(t, true)
		})
	}
}

// With a short down-after-milliseconds, a replica is promoted within Patience. If the partition
// then heals, the Sentinels hear from the old master before the store learns of the promotion.
func TestPartitionHealsAsPatienceEnds(t *testing.T) {
	const healed, promotionSeen = semisync.Patience - 100*time.Millisecond, semisync.Patience + 900*time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		s := startWatched(t, 3, 3, 3)
		s.prompt.Store(0)
		s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2, Silent: 2})
		time.AfterFunc(healed, func() {
			s.testify(0, 3, longAgo)
			s.testify(1, 3, longAgo)
		})
		time.AfterFunc(promotionSeen, func() { s.master.ObserveReplica("replica:6379", true) })
		s.wantUnconfirmed(t, 0)
		s.wantUnconfirmed(t, 0)
	})
}

// A replica that loads a snapshot looks like this too, so the Sentinels get time to vouch.
func TestReplicasThatWereBehindFallSilent(t *testing.T) {
	for vouches, want := range map[int]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			s := startWatched(t, 3, 3, 3)
			s.prompt.Store(0)
			s.write(t, 0, semisync.Patience, 2)
			silent := semisync.Link{RunID: "a", Online: 2, Silent: 2}
			s.master.ObserveLink(silent)
			s.wantCutOff(t, false)

			for range 4 {
				time.Sleep(time.Second)
				if _, due := s.master.BeginInquiry(); due {
					s.master.ObserveLink(silent)
					for sentinel := range vouches {
						s.testify(sentinel, 3, longAgo)
					}
				}
			}
			s.wantCutOff(t, want)
		})
	}
}

func TestHowARejectionEnds(t *testing.T) {
	const again = 2 // the replicas that changes wait for, in case a failover is under way
	for name, tt := range map[string]struct {
		event   func(*server)
		cutOff  bool
		awaited int
	}{
		"the master stops listing its replicas": {func(s *server) { s.master.ObserveLink(semisync.Link{RunID: "a"}) }, true, 0},
		"one replica is back":                   {func(s *server) { s.master.ObserveLink(semisync.Link{RunID: "a", Online: 1}) }, true, 0},
		"both replicas are back":                {func(s *server) { s.master.ObserveLink(semisync.Link{RunID: "a", Online: 2}) }, false, again},
		"a new master":                          {func(s *server) { s.master.ObserveLink(semisync.Link{RunID: "b"}) }, false, 0},
		"a second Sentinel vouches":             {func(s *server) { s.testify(1, 3, longAgo) }, false, again},
		"it speaks of another master": {func(s *server) {
			s.master.Hear(semisync.Testimony{Sentinel: "1", Master: "b", HeardAt: time.Now()})
		}, true, 0},
		"the first has restarted with a new ID": {func(s *server) { s.testify(3, 1, time.Now().Add(-time.Minute)) }, true, 0},
		"a new Sentinel has met the first":      {func(s *server) { s.testify(3, 2, time.Now()) }, false, again},
		"the first has just been reset":         {func(s *server) { s.testify(0, 1, time.Now()) }, true, 0},
		"it was reset as the partition began":   {func(s *server) { s.testify(0, 1, time.Now().Add(-time.Hour-semisync.Patience)) }, true, 0},
		"an operator reset it a moment before":  {func(s *server) { s.testify(0, 1, time.Now().Add(-6*time.Second)) }, false, again},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startWatched(t, 3, 3, 3)
				s.silence(t, 2)
				time.Sleep(time.Hour)
				s.master.Observe(semisync.Status{RunID: "a", HadReplica: true})
				s.testify(0, 3, longAgo)
				tt.event(s)
				s.wantCutOff(t, tt.cutOff)
				if got := s.master.Awaited(); got != tt.awaited {
					t.Errorf("changes wait for %d replicas, want %d", got, tt.awaited)
				}
				if behind := s.master.Behind(); behind < 0 {
					t.Errorf("%d replicas are behind", behind)
				}
			})
		})
	}
}

// Instances that start together check their store every five seconds.
func TestIdleInstancesSpreadTheirInquiries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		masters := make([]semisync.Master, 1000)
		perSecond := map[int64]int{}
		steady := time.Now().Add(5 * time.Minute)
		for range 10 * 60 / 5 {
			for i := range masters {
				masters[i].ObserveLink(semisync.Link{RunID: "a", Online: 1})
				if delay, due := masters[i].BeginInquiry(); due && time.Now().After(steady) {
					perSecond[time.Now().Add(delay).Unix()]++
				}
			}
			time.Sleep(5 * time.Second)
		}

		most := 0
		for _, n := range perSecond {
			most = max(most, n)
		}
		if even := len(masters) / 30; most < even || most > 3*even {
			t.Errorf("the busiest second had %d inquiries, want %d to %d", most, even, 3*even)
		}
	})
}
