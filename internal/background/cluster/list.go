package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A server has rollCallTimeout to respond to a roll call. The registry is read every rollCallPoll meanwhile.
	rollCallTimeout = 1500 * time.Millisecond
	rollCallPoll    = 100 * time.Millisecond
)

// ServerStatus describes a running server.
type ServerStatus struct {
	record.Server
	// Failing and Slow say why this server forwards nothing to it.
	Failing, Slow bool
	// Topics has the busy topics that the server owns or has a share of. Serves tells which of their segments.
	Topics []queue.TopicID

	plan *plan
}

// Serves reports whether a segment belongs to a busy topic, and the server owns or prefers it.
func (s *ServerStatus) Serves(seg *record.Segment) bool {
	return slices.Contains(s.Topics, seg.Topic) && (s.plan.Topics[seg.Topic] != spread || s.plan.prefers(s.ID, seg))
}

// List returns the running servers, ordered by ID. It includes this server even if that has not registered.
//
// A registration outlasts a crash, so List pings the servers, and holds a roll call if some do not respond.
func (m *Member) List(ctx context.Context) ([]ServerStatus, error) {
	state, err := m.reload(ctx)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	reachable := m.peersWhere(func(p *peer) bool { return m.canPing(p) && !p.report.Leaving && (p.link.open() || p.failures == 0) })
	m.mu.Unlock()
	responses := make(map[ownership.ServerID]*report)
	for _, r := range m.pingAll(ctx, reachable) {
		responses[r.ID] = r
	}
	if err := m.callRoll(ctx, state, responses); err != nil {
		return nil, err
	}

	list := m.running(responses)
	keepLatestLeader(list)
	current := m.view.Load().plan
	for i := range list {
		s := &list[i]
		s.plan = current
		for _, topic := range slices.Sorted(maps.Keys(current.Topics)) {
			if current.Topics[topic] == spread || m.SoleOwner(topic) == s.ID {
				s.Topics = append(s.Topics, topic)
			}
		}
	}
	return list, nil
}

// reload reads the registry outside a tick.
func (m *Member) reload(ctx context.Context) (*registry, error) {
	if err := m.lock(ctx); err != nil {
		return nil, err
	}
	defer m.unlock()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	readStart := m.deps.Clock()
	state, err := readRegistry(ctx, m.deps.Meta)
	if err == nil {
		m.refresh(state, readStart)
	}
	return state, err
}

// callRoll asks for heartbeats if some servers have not responded to a ping, and marks those as absent that write none.
func (m *Member) callRoll(ctx context.Context, before *registry, responses map[ownership.ServerID]*report) error {
	silent := func(p *peer) bool {
		return responses[p.server.ID] == nil && p.version == before.versions[p.server.ID] && p.version != p.absentAt
	}
	complete := func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return !slices.ContainsFunc(m.peers, silent)
	}
	if m.deps.RollCall == nil || complete() {
		return nil
	}
	m.deps.RollCall()
	for range rollCallTimeout / rollCallPoll {
		if err := backoff.Sleep(ctx, rollCallPoll); err != nil {
			return meta.Canceled(ctx, "list servers")
		}
		if _, err := m.reload(ctx); err != nil || complete() {
			return err
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.peersWhere(silent) {
		p.absentAt = p.version
	}
	return nil
}

// running returns this server, and the peers that have responded or show no sign of having stopped.
func (m *Member) running(responses map[ownership.ServerID]*report) []ServerStatus {
	list := []ServerStatus{{Server: *m.describe()}}
	now := m.deps.Clock()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.peers {
		s := ServerStatus{Server: *p.server, Failing: p.failures > 0 && !p.link.open(), Slow: p.slowness.avoided}
		switch r := responses[s.ID]; {
		case r != nil:
			s.Load, s.Leader, s.Heartbeat = r.Load, r.Leader, list[0].Heartbeat
		case m.hasStopped(p, now):
			continue
		case !p.confirmed:
			s.Load, s.Leader = 0, false
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b ServerStatus) int { return cmp.Compare(a.ID, b.ID) })
	return list
}

// hasStopped reports whether there is evidence that a registered server no longer runs. Its next heartbeat refutes all of it.
func (m *Member) hasStopped(p *peer, now time.Time) bool {
	s := p.server
	replacedBy := func(address string, started queue.Millis) bool {
		return address != "" && address == s.Address && started > s.Heartbeat
	}
	switch {
	case s.ID == m.deps.Replaces, p.report.Leaving, p.version == p.absentAt, p.link != nil && !p.alive, now.Sub(p.seen) > s.Interval+heartbeatGrace:
		return true
	case !p.confirmed && now.Sub(s.Heartbeat.Time()) > s.Interval+heartbeatGrace: // only a new server has to trust another's clock
		return true
	}
	return replacedBy(m.deps.Address, m.started) ||
		slices.ContainsFunc(m.peers, func(q *peer) bool { return q != p && replacedBy(q.server.Address, q.server.Started) })
}

// keepLatestLeader clears the mark of a leader whose lease another server has taken over since.
func keepLatestLeader(list []ServerStatus) {
	for i := range list {
		superseded := func(s ServerStatus) bool { return s.Leader && s.Heartbeat > list[i].Heartbeat }
		list[i].Leader = list[i].Leader && !slices.ContainsFunc(list, superseded)
	}
}
