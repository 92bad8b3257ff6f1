package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/background/cluster"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Cluster is like Ownership, but the real cluster.Member registers the instances, assigns the owners and makes the calls.
const Cluster = "cluster"

const (
	// setupOps is at least the number of ops that create the topics and subscriptions. No tick may take their numbers.
	setupOps = 14
	// reportedLoad is the number of requests for each segment that a member is told of before a tick. The workload alone
	// is too slow to make a topic busy.
	reportedLoad = 100
	// settlingTicks is how many rounds of ticks the members need to assign owners and reach them.
	settlingTicks = 4
)

// member is an instance's part in the cluster.
type member struct {
	*cluster.Member
	lastTick time.Time
	// busy is set during a tick, and from when the member begins to leave. left is set when it has left.
	busy, left bool
}

func (p *peers) newMember(i *instance) ownership.Router {
	w := p.w
	deps := cluster.Deps{
		Meta: &metaNet{w.net, i}, IDs: w.ids.ids(), Clock: w.clock(i.skew), Transport: peerNet{p, i},
		Address: fmt.Sprintf("http://i%d.invalid", i.number), CommitInterval: w.profile.commitInterval,
	}
	for _, previous := range w.instances {
		if previous.retired && previous.pool == i.pool { // the same process before a failover
			deps.Replaces = p.members[previous].ID()
		}
	}
	m := cluster.New(deps)
	p.byID[m.ID()] = i
	p.members[i] = &member{Member: m}
	return m
}

// handler returns the function with which an instance serves calls.
func (p *peers) handler(i *instance) ownership.Handler {
	if m := p.members[i]; m != nil {
		return m.Handler(i.system.ServeCall)
	}
	return i.system.ServeCall
}

// Send implements cluster.Transport.
func (n peerNet) Send(ctx context.Context, to *record.Server, method ownership.Method, body []byte) ([]byte, error) {
	return n.send(ctx, to.ID, method, body)
}

// stepMembers starts a tick that is due, or stops an instance gracefully. It reports whether it has used the step.
func (p *peers) stepMembers() bool {
	w := p.w
	i := pick(w.load, w.instances)
	switch m := p.members[i]; {
	case w.opCount < setupOps || i.frozen:
		return false
	case m.left:
		w.replace(i)
	case m.busy:
		return false
	case w.rng.IntN(3000) == 0 && !w.disabled("process"):
		m.busy = true
		w.begin(i, "leave", m.Leave, func(*op) { m.left = true })
	case w.rng.IntN(150) == 0:
		p.settleMembers()
	case time.Since(m.lastTick) >= cluster.TickInterval && w.rng.IntN(10) == 0:
		p.tick(i, w.rng.IntN(4) > 0)
	default:
		return false
	}
	return true
}

// settleMembers lets the members tick regularly for a while. The scheduler's time jumps rarely allow that.
func (p *peers) settleMembers() {
	w := p.w
	for range settlingTicks {
		time.Sleep(cluster.TickInterval)
		w.quiesce()
		for _, i := range w.instances {
			if !i.frozen && !p.members[i].busy {
				p.tick(i, true)
			}
		}
	}
}

// tick starts a tick. If it is prompt, its requests are served ahead of all others.
func (p *peers) tick(i *instance, prompt bool) {
	w, m := p.w, p.members[i]
	for _, id := range sortedKeys(w.model.segments) {
		if seg := w.model.segments[id]; seg.Sealed == 0 {
			for range reportedLoad {
				m.Observe(seg)
			}
		}
	}
	m.busy = true
	m.lastTick = time.Now()
	w.begin(i, "tick", m.Tick, func(*op) { m.busy = false })
	if prompt {
		w.serveAhead(opLabel(w.opCount))
	}
}

// serveAhead serves only the requests of one op, until it has none.
func (w *world) serveAhead(label string) {
	for more := true; more; {
		more = w.serveFirst(func(r *request) bool { return r.label == label })
	}
}

// serveFirst serves the first request that matches. It returns false if there is none.
func (w *world) serveFirst(matches func(*request) bool) bool {
	w.quiesce()
	all := w.requests()
	at := slices.IndexFunc(all, matches)
	if at >= 0 {
		w.handle(all[at])
	}
	return at >= 0
}
