package cluster

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// unreachableAfter is the number of failed pings and closed links at which a server is reported as unreachable. The
	// count is reset after stableAfter without a failure.
	unreachableAfter = 3
	stableAfter      = 15 * time.Second
	// maxPingDelay bounds the wait after a failure, which grows by a tick each time, and the wait between reports.
	maxPingDelay = 5 * time.Second
	// reportsPerTick is how many servers without a busy topic the coordinator pings in an average tick.
	reportsPerTick = 8
)

// report is the body of a ping and of its response. It is never modified.
type report struct {
	ID ownership.ServerID `json:"id"`
	// Leaving and StoreFailed both mean that the server must not be an owner.
	Leaving     bool `json:"leaving,omitempty"`
	StoreFailed bool `json:"store_failed,omitempty"`
	// Leader is set while the server runs the background tasks.
	Leader     bool          `json:"leader,omitempty"`
	CPU        float64       `json:"cpu,omitempty"`
	CommitTime time.Duration `json:"commit_time,omitempty"`
	// Load is the number of client requests per second, and Topics has that number for the busiest topics.
	Load   int                   `json:"load,omitempty"`
	Topics map[queue.TopicID]int `json:"topics,omitempty"`
	// Avoids has the servers that are unreachable or slow for this one.
	Avoids []ownership.ServerID `json:"avoids,omitempty"`
	// Plan is set by the coordinator.
	Plan *plan `json:"plan,omitempty"`
	// WantsHeartbeat asks the recipient to show that it can write to the store.
	WantsHeartbeat bool `json:"wants_heartbeat,omitempty"`
}

// peer is another registered server.
type peer struct {
	server *record.Server
	// version is the version of the registration, and seen is when that version was first read.
	version meta.Version
	seen    time.Time
	// confirmed is set by a new heartbeat, and allows pings. alive is set with it, but is cleared when a link closes: a server
	// that has lost the store still responds to pings, so a new link needs a new heartbeat.
	confirmed, alive bool
	// absentAt is the version that the registration had when the server last missed a roll call.
	absentAt meta.Version

	// link is nil until a ping has succeeded.
	link *link
	// report is the server's latest report, which arrived at the time heard.
	report report
	heard  time.Time
	// pinged is when the last ping began, and sentPlan is the plan of that time.
	pinged   time.Time
	sentPlan *plan
	failures int
	failed   time.Time
	slowness slowness
}

func (p *peer) noteHeartbeat(now time.Time) {
	p.seen = now
	p.confirmed, p.alive = true, true
}

// forget ends all calls and pings to a server that is no longer registered.
func (p *peer) forget() {
	p.confirmed, p.alive = false, false
	if p.link.open() {
		p.link.close()
	}
}

// available reports whether the peer can serve calls.
func (p *peer) available() bool { return p.link.open() && !p.report.Leaving && !p.report.StoreFailed }

// reporting reports whether the peer takes part in ownership, even if only as a caller.
func (p *peer) reporting(now time.Time) bool {
	return p.available() || p.alive && !p.report.Leaving && !elapsed(p.heard, now, 2*maxPingDelay)
}

func (m *Member) canPing(p *peer) bool {
	return !m.deps.Disabled && p.confirmed && p.server.Address != "" && !p.server.Disabled
}

// exchange is the part of a tick that needs no store.
func (m *Member) exchange(ctx context.Context) {
	now := m.deps.Clock()
	m.mu.Lock()
	m.loads.update(&m.requests, now)
	if m.deps.CPU != nil {
		m.cpu = m.deps.CPU()
	}
	for _, p := range m.peers {
		m.evaluateSpeed(p, now)
		if p.link.open() && elapsed(p.failed, now, stableAfter) {
			p.failures = 0
		}
	}
	coordinator := m.coordinator()
	m.updatePlan(coordinator, now)
	m.publish()
	due := m.peersWhere(func(p *peer) bool { return !m.leaving && m.canPing(p) && m.pingDue(p, coordinator, now) })
	m.mu.Unlock()
	m.pingAll(ctx, due)
}

// coordinator returns the available server that started first, or "" if there is none. It needs no lease, because two
// coordinators only make servers disagree about owners.
func (m *Member) coordinator() (id ownership.ServerID) {
	started := m.started
	if m.deps.Address != "" && !m.leaving && !m.syncFailed {
		id = m.id
	}
	for _, p := range m.peers {
		if p.available() && (id == "" || cmp.Or(cmp.Compare(p.server.Started, started), cmp.Compare(p.server.ID, id)) < 0) {
			id, started = p.server.ID, p.server.Started
		}
	}
	return id
}

func (m *Member) pingDue(p *peer, coordinator ownership.ServerID, now time.Time) bool {
	reportInterval := min(time.Duration(1+len(m.peers)/reportsPerTick)*TickInterval, maxPingDelay)
	switch {
	case !p.link.open():
		return !p.report.Leaving && elapsed(p.failed, now, min(time.Duration(p.failures-1)*TickInterval, maxPingDelay))
	case p.link.inFlight.Load() > 0: // nothing else ends a long poll at a frozen server
		return true
	case p.report.Leaving:
		return false
	case p.link.used.Load(), p.slowness.avoided, p.report.StoreFailed, !slices.Contains(m.plan.Servers, p.server.ID):
		return true
	case coordinator == m.id:
		return p.sentPlan != m.plan || m.plan.assignsTo(p.server.ID) || elapsed(p.pinged, now, reportInterval)
	case coordinator == p.server.ID: // it has stopped, or cannot call this server
		return elapsed(p.heard, now, reportInterval+TickInterval)
	}
	return false
}

// pingAll pings peers concurrently, and returns the reports of those that have responded.
func (m *Member) pingAll(ctx context.Context, peers []*peer) []*report {
	reports := make([]*report, len(peers))
	var pings sync.WaitGroup
	for i, p := range peers {
		pings.Go(func() { reports[i] = m.ping(ctx, p) })
		keylock.Yield(ctx)
	}
	pings.Wait()
	return slices.DeleteFunc(reports, func(r *report) bool { return r == nil })
}

// ping exchanges reports with a peer, and opens or closes its link. It returns nil if the peer has not responded.
func (m *Member) ping(ctx context.Context, p *peer) *report {
	began := m.deps.Clock()
	m.mu.Lock()
	server, own := p.server, m.report()
	own.WantsHeartbeat = !p.alive
	p.pinged, p.sentPlan = began, m.plan
	if p.link.open() {
		p.link.used.Store(false)
	}
	m.mu.Unlock()

	theirs, err := m.sendReport(ctx, server, own)
	if ctx.Err() != nil {
		return nil
	}

	now := m.deps.Clock()
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case err != nil:
		m.fail(p, err, now)
		return nil
	case !p.alive:
		m.readWanted.Store(true)
	case !p.link.open():
		p.link = &link{server: server}
		p.link.ctx, p.link.close = context.WithCancel(context.Background())
	}
	p.slowness.roundTrip = now.Sub(began)
	m.receive(p, theirs, now)
	return theirs
}

func (m *Member) sendReport(ctx context.Context, to *record.Server, own *report) (*report, error) {
	request, err := ownership.Encode(own)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	response, err := m.deps.Transport.Send(ctx, to, ownership.MethodPing, request)
	if err != nil {
		return nil, err
	}
	theirs := new(report)
	_, err = ownership.Decode(response, theirs)
	return theirs, err
}

// Handler returns a handler that serves the pings of other members, and passes all other calls to next.
func (m *Member) Handler(next ownership.Handler) ownership.Handler {
	return func(ctx context.Context, method ownership.Method, request []byte) ([]byte, error) {
		if method != ownership.MethodPing || len(request) == 0 { // the transport verifies a connection with an empty ping
			return next(ctx, method, request)
		}
		theirs := new(report)
		if _, err := ownership.Decode(request, theirs); err != nil {
			return nil, err
		}
		if theirs.WantsHeartbeat {
			m.RequestHeartbeat()
		}
		now := m.deps.Clock()
		m.mu.Lock()
		defer m.mu.Unlock()
		p := m.peer(theirs.ID)
		if p == nil || !p.confirmed {
			m.readWanted.Store(true)
		}
		if p != nil {
			m.receive(p, theirs, now)
		}
		return ownership.Encode(m.report())
	}
}

// report returns this server's report. The caller must hold mu, as for the functions below.
func (m *Member) report() *report {
	r := &report{
		ID: m.id, Leaving: m.leaving, StoreFailed: m.syncFailed, Leader: m.leading(), CPU: m.cpu, CommitTime: m.commitTime,
		Load: int(math.Round(m.loads.total)), Topics: make(map[queue.TopicID]int),
	}
	for topic, load := range m.loads.busiest {
		r.Topics[topic] = int(math.Round(load))
	}
	for _, p := range m.peers {
		if p.failures >= unreachableAfter || p.slowness.avoided {
			r.Avoids = append(r.Avoids, p.server.ID)
		}
	}
	if m.planner != nil {
		r.Plan = m.plan
	}
	return r
}

func (m *Member) receive(p *peer, r *report, now time.Time) {
	if p.report.Leaving { // an earlier report has been overtaken by the last one
		return
	}
	p.report, p.heard = *r, now
	if r.Plan != nil && m.coordinator() == r.ID {
		m.plan = r.Plan
	}
	m.publish()
}

// fail counts a failure of a peer, and closes its link.
func (m *Member) fail(p *peer, err error, now time.Time) {
	if p.link.open() {
		p.link.close()
		p.alive = false
		m.publish()
	}
	p.failed = now
	p.failures++
	if p.failures == unreachableAfter {
		m.deps.Logger.Warn("another server is unreachable, so no requests are forwarded to it",
			"server", p.server.ID, "address", p.server.Address, "error", err)
	}
}
