package cluster

import (
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
)

// A server that forwards everything makes no commits of its own to compare with. So whenever forwarding takes long, it times
// the write of an extra heartbeat. A slow database or a busy machine delays that write too.

const (
	// Forwarding is slow if it takes more than slowMargin plus slowFactor heartbeat writes. A commit takes up to
	// writesPerCommit times as long as such a write, and a healthy owner may first have to finish the previous commit.
	slowMargin      = 100 * time.Millisecond
	writesPerCommit = 3
	slowFactor      = 2 * writesPerCommit
	// bucketTime and byteTime allow for storing bodies, which a heartbeat does not have.
	bucketTime = 200 * time.Millisecond
	byteTime   = 50 * time.Nanosecond
	// slowAfter is by how many the slow ticks must outnumber the others. It gives the coordinator time to relieve an owner
	// that is out of CPU.
	slowAfter = 6
	// A slow server is avoided until its pings have been quick for minAvoidance. Each relapse within maxAvoidance doubles that.
	minAvoidance = 15 * time.Second
	maxAvoidance = 10 * time.Minute
)

// callTimes adds up the durations of the calls in one tick. A race may count a call in the wrong tick.
type callTimes struct{ count, sum atomic.Int64 }

// slowness is what this server knows about the speed of a peer.
type slowness struct {
	// suspect is a long mean forwarding time, found at the time suspected, that awaits the comparison with a heartbeat.
	suspect   time.Duration
	suspected time.Time
	score     int
	// roundTrip is the duration of the last ping.
	roundTrip time.Duration
	// avoided is set until avoidance has passed since lastSlow.
	avoided   bool
	avoidance time.Duration
	lastSlow  time.Time
}

// observeCall records the duration of a call that did not wait for messages. Only appends and acks compare with a commit:
// a claim may write nothing, or read many bodies.
func (m *Member) observeCall(l *link, method ownership.Method, bytes int, took time.Duration) {
	if m.deps.Forwarded != nil {
		m.deps.Forwarded(method, took)
	}
	if method == ownership.MethodAppend || method == ownership.MethodAck {
		l.times.count.Add(1)
		l.times.sum.Add(int64(max(0, took-time.Duration(bytes)*byteTime)))
	}
}

// evaluateSpeed decides once per tick whether a peer is too slow to be an owner. The caller must hold mu.
func (m *Member) evaluateSpeed(p *peer, now time.Time) {
	if p.link == nil {
		return
	}
	s := &p.slowness
	sum, count := p.link.times.sum.Swap(0), p.link.times.count.Swap(0)
	if s.avoided {
		m.evaluateRecovery(p, now)
		return
	}
	margin := slowMargin + 2*m.deps.CommitInterval
	if m.deps.Bucket {
		margin += bucketTime
	}
	if s.suspect > 0 && !m.commitSampled.Before(s.suspected) {
		s.count(s.suspect > margin+slowFactor*m.commitTime)
		if s.score >= slowAfter {
			m.avoid(p, now)
			return
		}
		s.suspect = 0
	}
	if count == 0 {
		return
	}
	if mean := time.Duration(sum / count); mean > margin {
		s.suspect, s.suspected = mean, now
		m.RequestHeartbeat()
	} else {
		s.count(false)
	}
}

func (s *slowness) count(slow bool) {
	if slow {
		s.score++
	} else {
		s.score = max(0, s.score-1)
	}
}

func (m *Member) avoid(p *peer, now time.Time) {
	s := &p.slowness
	m.deps.Logger.Warn("another server is slow, so no requests are forwarded to it", "server", p.server.ID, "address", p.server.Address,
		"forwarding_time", s.suspect.Round(time.Millisecond), "own_commit_time", m.commitTime.Round(100*time.Microsecond))
	avoidance := minAvoidance
	if !elapsed(s.lastSlow, now, s.avoidance+maxAvoidance) {
		avoidance = min(2*s.avoidance, maxAvoidance)
	}
	*s = slowness{avoided: true, avoidance: avoidance, lastSlow: now}
}

// evaluateRecovery estimates the forwarding time from pings, so that no client's request has to find out.
func (m *Member) evaluateRecovery(p *peer, now time.Time) {
	s := &p.slowness
	switch {
	case !p.link.open(), s.roundTrip+writesPerCommit*p.report.CommitTime > slowMargin+slowFactor*m.commitTime:
		s.lastSlow = now
	case elapsed(s.lastSlow, now, s.avoidance):
		s.avoided = false
		m.deps.Logger.Info("another server is no longer slow", "server", p.server.ID, "address", p.server.Address)
	}
}

// SlowPeers returns the number of servers to which this one forwards nothing because they are slow.
func (m *Member) SlowPeers() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.peersWhere(func(p *peer) bool { return p.slowness.avoided }))
}
