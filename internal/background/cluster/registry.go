package cluster

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

const (
	// heartbeatGrace is how long a server stays registered after it has missed two heartbeats.
	heartbeatGrace = 3 * time.Second
	// A server looks for new servers with every tick during startupPeriod, and every busyInterval while a topic is busy.
	startupPeriod = 10 * time.Second
	busyInterval  = 3 * time.Second
)

// registry is the content of record.ClusterPK.
type registry struct {
	servers  []*record.Server
	versions map[ownership.ServerID]meta.Version
	secret   []byte
}

// readRegistry skips damaged records. The conditions of later writes keep them for fsck.
func readRegistry(ctx context.Context, records meta.Store) (*registry, error) {
	state := &registry{versions: make(map[ownership.ServerID]meta.Version)}
	for item, err := range meta.Items(ctx, records, meta.Range{PK: record.ClusterPK, IncludeDamaged: true}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.Server:
			state.servers = append(state.servers, r)
			state.versions[r.ID] = item.Version
		case *record.PeerSecret:
			state.secret = r.Secret
		}
	}
	return state, nil
}

// syncIfDue calls sync if it is time to read the registry or to write a heartbeat.
func (m *Member) syncIfDue(ctx context.Context) error {
	if err := m.lock(ctx); err != nil {
		return err
	}
	defer m.unlock()
	now := m.deps.Clock()
	if !m.syncDue(now) {
		return nil
	}
	m.lastSync = now
	m.readWanted.Store(false)
	storeCtx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	err := m.sync(storeCtx)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.syncFailed = err != nil
	return err
}

func (m *Member) syncDue(now time.Time) bool {
	wanted := m.readWanted.Load() || m.heartbeatDue()
	m.mu.Lock()
	defer m.mu.Unlock()
	interval := HeartbeatInterval
	switch {
	case m.deps.Disabled:
	case !elapsed(m.started.Time(), now, startupPeriod):
		interval = TickInterval
	case m.loads.busy || len(m.plan.Topics) > 0:
		interval = busyInterval
	}
	return !m.leaving && (wanted || m.syncFailed || elapsed(m.lastSync, now, interval))
}

// sync reads the registry, writes a heartbeat if one is due, and removes expired registrations.
func (m *Member) sync(ctx context.Context) error {
	readStart := m.deps.Clock()
	state, err := readRegistry(ctx, m.deps.Meta)
	if err != nil {
		return err
	}
	if state.secret == nil && !m.deps.Disabled {
		if state.secret, err = m.createSecret(ctx); err != nil {
			return err
		}
	}
	expired := m.refresh(state, readStart)
	if m.heartbeatDue() {
		if err := m.writeHeartbeat(ctx); err != nil {
			return err
		}
	}
	// A server that was only frozen registers again with its next heartbeat.
	for _, id := range expired {
		_, err := m.deps.Meta.Apply(ctx, meta.Delete{Key: record.ServerKey(id), If: meta.At(state.versions[id]), Kind: meta.KindServer})
		if _, changed := meta.AsConditionFailed(err); err != nil && !changed {
			return err
		}
	}
	return nil
}

func (m *Member) heartbeatDue() bool {
	return m.heartbeatWanted.Load() || m.leading() != m.written.Leader || elapsed(m.written.Heartbeat.Time(), m.deps.Clock(), HeartbeatInterval)
}

func (m *Member) leading() bool { return m.deps.Leading != nil && m.deps.Leading() }

func (m *Member) writeHeartbeat(ctx context.Context) error {
	// A newer server may have stamped the store while this one was frozen or cut off, and so not seen to run.
	if err := storeformat.Check(ctx, m.deps.Meta); err != nil {
		if errors.Is(err, storeformat.ErrNewer) && m.deps.OnNewerFormat != nil {
			m.deps.OnNewerFormat(err)
		}
		return err
	}
	m.heartbeatWanted.Store(false)
	self, began := m.describe(), m.deps.Clock()
	if _, err := m.deps.Meta.Apply(ctx, meta.Put{Record: self, Version: meta.NewVersion(m.deps.IDs)}); err != nil {
		m.heartbeatWanted.Store(true)
		return err
	}
	if m.written.ID == "" && m.deps.RollCall != nil {
		m.deps.RollCall() // idle servers would not notice this one before their next heartbeat
	}
	m.written = *self

	now := m.deps.Clock()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.commitSampled = began
	m.commitTime = now.Sub(began)
	return nil
}

// describe returns this server's registration.
func (m *Member) describe() *record.Server {
	now := m.deps.Clock.Millis()
	m.mu.Lock()
	defer m.mu.Unlock()
	return &record.Server{
		ID: m.id, Address: m.deps.Address, Version: m.deps.Version, Reads: storeformat.Reads, Started: m.started, Heartbeat: now,
		Interval: HeartbeatInterval, Leader: m.leading(), Disabled: m.deps.Disabled, Load: int(math.Round(m.loads.total)),
	}
}

func (m *Member) unregister(ctx context.Context) error {
	if err := m.lock(ctx); err != nil {
		return err
	}
	defer m.unlock()
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return meta.Commit(ctx, m.deps.Meta, meta.Delete{Key: record.ServerKey(m.id), Kind: meta.KindServer})
}

// refresh updates the peers from the registry, and returns the servers whose registrations have expired.
func (m *Member) refresh(state *registry, readStart time.Time) (expired []ownership.ServerID) {
	now := m.deps.Clock()
	m.mu.Lock()
	defer m.mu.Unlock()
	peers := make([]*peer, 0, len(state.servers))
	for _, s := range state.servers {
		if s.ID == m.id {
			continue
		}
		p, version := m.peer(s.ID), state.versions[s.ID]
		switch {
		case p == nil && m.peers == nil: // the record may be a copy, or left over from a crash
			p = &peer{seen: now}
		case p == nil:
			p = new(peer)
			p.noteHeartbeat(now)
			m.heartbeatWanted.Store(true) // the new server may call this one only after it has seen a heartbeat
		case p.version != version:
			p.noteHeartbeat(now)
		case m.syncFailed: // after a failure of the store, the other servers need time to write again
			p.seen = now
		}
		p.server, p.version = s, version
		if s.ID == m.deps.Replaces || readStart.Sub(p.seen) > lifetime(s) {
			expired = append(expired, s.ID)
			p.forget()
		}
		peers = append(peers, p)
	}
	for _, p := range m.peers {
		switch _, registered := state.versions[p.server.ID]; {
		case registered:
		case p.report.Leaving && p.link.open() && p.link.inFlight.Load() > 0: // it is finishing these calls
			peers = append(peers, p)
		default:
			p.forget()
		}
	}
	slices.SortFunc(peers, func(a, b *peer) int { return cmp.Compare(a.server.ID, b.server.ID) })
	m.peers = peers
	if !m.deps.Disabled {
		m.secret = state.secret
	}
	m.publish()
	return expired
}

// lifetime returns how long a registration lasts without a heartbeat.
func lifetime(s *record.Server) time.Duration { return 2*s.Interval + heartbeatGrace }

// createSecret stores a new secret, or returns the one that another server has just stored.
func (m *Member) createSecret(ctx context.Context) ([]byte, error) {
	first, second := m.deps.IDs.Nonce(), m.deps.IDs.Nonce()
	created := &record.PeerSecret{Secret: slices.Concat(first[:], second[:])}
	stored, err := meta.UpdateWith(ctx, m.deps.Meta, m.deps.IDs, created.Key(), func(old *record.PeerSecret) (*record.PeerSecret, []meta.Op, error) {
		if old != nil {
			return old, nil, nil
		}
		return created, nil, nil
	})
	if err != nil {
		return nil, err
	}
	return stored.Secret, nil
}
