package cluster

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A call may take callTimeout plus the commit interval, up to maxCallTimeout, in addition to its wait.
	callTimeout    = time.Second
	maxCallTimeout = 2 * time.Second
	// maxCallErrors is how many consecutive calls must fail to close a link. One timeout is enough.
	maxCallErrors = 3
)

// view is an immutable snapshot for the request path.
type view struct {
	secret []byte
	links  map[ownership.ServerID]*link
	// owners has the servers that this one accepts as owners, which may include itself.
	owners []ownership.ServerID
	plan   *plan
}

// link is a period in which a peer is reachable. Closing it cancels its calls.
type link struct {
	server *record.Server
	ctx    context.Context
	close  context.CancelFunc
	// errors counts consecutive failed calls.
	errors atomic.Int32
	// inFlight counts the calls in progress, and used is set by each call until the next ping.
	inFlight atomic.Int32
	used     atomic.Bool
	times    callTimes
}

func (l *link) open() bool { return l != nil && l.ctx.Err() == nil }

// publish replaces the view. The caller must hold mu.
func (m *Member) publish() {
	v := &view{secret: m.secret, links: make(map[ownership.ServerID]*link), plan: m.plan}
	accompanied := false
	for _, p := range m.peers {
		if p.link.open() {
			v.links[p.server.ID] = p.link
		}
		if p.available() && !p.slowness.avoided {
			v.owners = append(v.owners, p.server.ID)
		}
		accompanied = accompanied || p.reporting(m.loads.updated)
	}
	if accompanied && m.deps.Address != "" {
		v.owners = append(v.owners, m.id)
	}
	v.owners = slices.DeleteFunc(v.owners, func(id string) bool { return m.leaving || slices.Contains(m.plan.Excluded, id) })
	m.view.Store(v)
}

// Owner implements ownership.Router.
func (m *Member) Owner(topic queue.TopicID) ownership.ServerID {
	if owner := m.SoleOwner(topic); owner != m.id {
		return owner
	}
	return ""
}

// SoleOwner returns the owner of a topic, which may be this server. It returns "" if the topic is spread, or if this server is alone.
func (m *Member) SoleOwner(topic queue.TopicID) ownership.ServerID {
	v := m.view.Load()
	if owner, planned := v.plan.Topics[topic]; planned && (owner == spread || slices.Contains(v.owners, owner)) {
		return owner
	}
	return rendezvous(topic, v.owners)
}

// rendezvous returns the server with the highest hash for a topic, so a server that comes or goes moves only its own topics.
func rendezvous(topic queue.TopicID, servers []ownership.ServerID) (owner ownership.ServerID) {
	var highest uint64
	seed := hash(0, string(topic))
	for _, id := range servers {
		if score := hash(seed, id); score >= highest {
			owner, highest = id, score
		}
	}
	return owner
}

// hash is FNV-1a with the finalizer of SplitMix64. Unlike maphash, it is the same in every process.
func hash(seed uint64, s string) uint64 {
	h := seed ^ 14695981039346656037
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * 1099511628211
	}
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// Prefers implements ownership.Router.
func (m *Member) Prefers(seg *record.Segment) bool { return m.view.Load().plan.prefers(m.id, seg) }

// Call implements ownership.Router.
func (m *Member) Call(ctx context.Context, to ownership.ServerID, method ownership.Method, request []byte, wait time.Duration) ([]byte, error) {
	v := m.view.Load()
	l := v.links[to]
	if !l.open() {
		return nil, &queue.Error{Op: "call server", Subject: to, Kind: queue.KindUnavailable, Message: "it is not reachable"}
	}
	// Each peer has an equal part of the limit, so that an owner too receives no more than MaxWaiting.
	if wait > 0 && m.deps.MaxWaiting > 0 && int(l.inFlight.Load())*len(v.links) >= m.deps.MaxWaiting {
		return nil, &queue.Error{Op: "call server", Subject: to, Kind: queue.KindUnavailable, Message: "too many long polls wait there"}
	}
	l.used.Store(true)
	l.inFlight.Add(1)
	defer l.inFlight.Add(-1)
	callCtx, cancel := context.WithTimeout(ctx, wait+min(callTimeout+m.deps.CommitInterval, maxCallTimeout))
	defer cancel()
	stop := context.AfterFunc(l.ctx, cancel)
	defer stop()

	began := m.deps.Clock()
	response, err := m.deps.Transport.Send(callCtx, l.server, method, request)
	if wait == 0 && ctx.Err() == nil {
		m.observeCall(l, method, len(request), m.deps.Clock().Sub(began))
	}
	switch {
	case err == nil:
		l.errors.Store(0)
	case ctx.Err() != nil: // the caller gave up, which says nothing about the peer
	case callCtx.Err() != nil:
		err = &queue.Error{Op: "call server", Subject: to, Kind: queue.KindOutcomeUnknown, Message: "it did not respond in time"}
		m.closeLink(l, err)
	default:
		failed := l.errors.Add(1)
		if failed >= maxCallErrors {
			m.closeLink(l, err)
		}
	}
	return response, err
}

func (m *Member) closeLink(l *link, cause error) {
	now := m.deps.Clock()
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.open() { // so the server is still a peer
		m.fail(m.peer(l.server.ID), cause, now)
	}
}
