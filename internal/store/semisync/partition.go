package semisync

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"time"
)

// An inquiry is a store's query of the master's Link, and of each Sentinel's Testimony. The pause
// between two inquiries is an eighth of the time since their cause arose, within these limits.
const (
	InquiryPause = 250 * time.Millisecond // the shortest
	urgentPause  = 2 * time.Second        // the longest while changes wait or are rejected
	routinePause = 30 * time.Second       // the longest at other times
	// hiccup is how long a stall must last to cause inquiries. A Sentinel pings once a second, so
	// it may have no news earlier.
	hiccup = time.Second
)

const (
	// voteTime is how long a Sentinel's vote is valid. Votes from a stall's first half second don't
	// count, because the stall may have begun just before the partition.
	voteTime = Patience - 500*time.Millisecond
	// settleTime is how long a stall goes on after the Sentinels have vouched late. If a partition
	// has healed during a failover, the store needs this time to find the promoted replica.
	settleTime = Patience / 2
)

// A Link is what the master that gets the store's writes reports about its replicas.
type Link struct {
	RunID  string
	Online int // the number of replicas that it lists
	Silent int // those of them that have stopped acknowledging
}

func (l Link) isAllSilent() bool { return l.Online > 0 && l.Silent == l.Online }

// A partition decides whether a master may be cut off from most Sentinels.
type partition struct {
	link           Link
	linkedAt       time.Time // when the master was first seen with its replicas
	allSilentSince time.Time // zero unless link shows only silent replicas
	witnesses      witnesses
	askedAt        time.Time
	unexplainedAt  time.Time // when a change last waited during an unexplained silence
	doubt          doubt
}

// A doubt is a silence of replicas that the Sentinels have not explained. The zero value is none.
type doubt struct {
	since   time.Time
	needed  int // the number of replicas whose return ends it
	awaited int // the number that changes waited for
}

func (d doubt) active() bool { return !d.since.IsZero() }

// isUnexplained reports whether replicas are silent, and the Sentinels could vouch for the master,
// but have not done so since the given time. A replica still counts as silent after the master has
// disconnected it because of repl-timeout.
func (p *partition) isUnexplained(since time.Time) bool {
	isSilent := p.link.Silent > 0 || p.unexplainedAt.After(since)
	return isSilent && p.witnesses.canVouch(since) && !p.witnesses.vouchSince(since)
}

// votesSince returns the time after which the Sentinels must have heard from the master to explain
// the current stall.
func (m *Master) votesSince() time.Time {
	return time.Now().Add(-min(time.Since(m.stall.began), voteTime))
}

// extendStall notes that a replica is behind, and reports whether changes should stop waiting for
// it. Earlier stalls shorten that wait, but not the Sentinels' time to explain a silence.
func (m *Master) extendStall() (isOver bool) {
	isLong := m.stall.extend() >= m.stall.limit()
	if m.partition.isUnexplained(m.votesSince()) {
		m.partition.unexplainedAt = time.Now()
		return isLong && time.Since(m.stall.began) >= Patience
	}
	return isLong && time.Since(m.partition.unexplainedAt) >= settleTime
}

// suspect marks the master as cut off if its replicas are silent, and too few Sentinels have heard
// from it since the given time. The caller no longer waits for those replicas.
func (p *partition) suspect(since time.Time, awaited int) {
	if !p.doubt.active() && p.isUnexplained(since) {
		p.doubt = doubt{since: since, needed: max(p.link.Online, awaited), awaited: awaited}
	}
}

// CutOff reports whether the master has lost replicas, and may have lost most Sentinels too. No
// change then counts as stored, because a failover may be about to replace it.
func (m *Master) CutOff() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.partition.doubt.active()
}

// ObserveLink records l. A store without Sentinels need not call it.
func (m *Master) ObserveLink(l Link) {
	defer m.update()()
	p := &m.partition
	if l.RunID != p.link.RunID {
		*p = partition{witnesses: p.witnesses, askedAt: p.askedAt}
	}
	if p.link.Online == 0 {
		p.linkedAt = time.Now()
	}
	p.link = l
	p.allSilentSince = cmp.Or(p.allSilentSince, time.Now())
	if !l.isAllSilent() {
		p.allSilentSince = time.Time{}
	}

	switch {
	case p.doubt.active() && l.Online-l.Silent >= p.doubt.needed:
		m.endDoubt()
	case m.awaited == 0 && l.isAllSilent() && time.Since(p.allSilentSince) >= Patience:
		p.suspect(p.allSilentSince, 0) // they were behind already, so no stall has ended
	}
}

// Hear records a Sentinel's testimony, unless it is about another master. It reports whether that
// other master may have replaced one that is cut off.
func (m *Master) Hear(t Testimony) (isReplaced bool) {
	defer m.update()()
	p := &m.partition
	if t.Master != p.link.RunID {
		return t.Master != "" && p.doubt.active()
	}

	if p.witnesses == nil {
		p.witnesses = witnesses{}
	}
	if !p.doubt.active() { // otherwise, the old testimonies still say whom to ask
		maps.DeleteFunc(p.witnesses, func(_ string, old Testimony) bool { return time.Since(old.HeardAt) > trustTime })
	}
	p.witnesses.hear(t, cmp.Or(p.doubt.since, m.stall.began))
	if p.doubt.active() && p.witnesses.vouchSince(p.doubt.since) {
		m.endDoubt()
	}
	return false
}

// endDoubt makes changes wait for the replicas again, because a partition can heal in the middle of
// a failover.
func (m *Master) endDoubt() {
	m.awaited = max(m.awaited, m.partition.doubt.awaited)
	m.known = max(m.known, m.awaited)
	m.partition.doubt = doubt{}
}

// BeginInquiry reports whether an inquiry is due. The caller must then wait for the delay, which
// spreads the instances' queries over time, and call ObserveLink and Hear in the background. A
// store calls BeginInquiry after each ObserveLink and again an InquiryPause later, while a change
// waits, and when it rejects one.
func (m *Master) BeginInquiry() (delay time.Duration, due bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := &m.partition
	var pause time.Duration
	switch {
	case p.doubt.active():
		pause = min(time.Since(p.doubt.since)/8, urgentPause)
	case m.stall.active() && time.Since(m.stall.began) >= hiccup:
		pause = min(time.Since(m.stall.began)/8, urgentPause)
	case m.awaited == 0 && p.isUnexplained(p.allSilentSince):
		pause = InquiryPause
	case p.link.Online > 0:
		pause = min(time.Since(p.linkedAt)/8, routinePause)
		delay = rand.N(pause + 1)
	default:
		return 0, false
	}

	if time.Since(p.askedAt) < max(pause, InquiryPause) {
		return 0, false
	}
	p.askedAt = time.Now()
	return delay, true
}

// SentinelAddresses returns the addresses that the witnesses have listed, with repetitions.
func (m *Master) SentinelAddresses() (addresses []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, one := range m.partition.witnesses {
		addresses = append(addresses, one.Peers...)
	}
	return addresses
}

// Weakness returns why a partition can make the master's keys run twice, with the remedy, or "". It
// returns "" if the master has no replica, or has had its replicas for less than the grace period.
func (m *Master) Weakness(grace time.Duration) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := &m.partition
	if p.link.Online == 0 || time.Since(p.linkedAt) < grace || p.doubt.active() {
		return ""
	}
	return p.witnesses.weakness()
}
