package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file decides which instance owns a segment. ownership_calls.go carries the calls between instances.

// Ownership is the value of Options.Often that gives segments owners at random. The instances often disagree about them.
const Ownership = "ownership"

// peers is the state of a run with owners. Only the scheduler goroutine uses it.
type peers struct {
	w *world
	// byID holds every instance that has ever run.
	byID map[ownership.ServerID]*instance
	// An instance has a member in a run with Cluster, and otherwise a router.
	members map[*instance]*member
	routers map[*instance]*randomRouter
	// cut holds the directions in which a partition blocks calls and responses.
	cut map[direction]bool
	// serving holds the call that each op of an owner serves.
	serving map[*op]*request
	// held holds the calls that arrive much later.
	held []*request
	// contested is set when both the sender and the owner may be about to commit a group.
	contested bool
	// faultChance is the percentage of calls that get a fault.
	faultChance int

	claimCalls []claimCall
}

type direction struct{ from, to *instance }

// newPeers returns nil unless the run has owners.
func newPeers(w *world) *peers {
	if !w.frequent(Ownership) && !w.frequent(Cluster) {
		return nil
	}
	faultChance := []int{5, 20, 50}[w.rng.IntN(3)]
	if w.frequent(Cluster) {
		faultChance /= 3 // a member stops calling an owner that keeps failing
	}
	return &peers{
		w: w, byID: make(map[ownership.ServerID]*instance), routers: make(map[*instance]*randomRouter),
		cut: make(map[direction]bool), serving: make(map[*op]*request), faultChance: faultChance,
		members: make(map[*instance]*member),
	}
}

// newRouter returns the router of a new instance, or nil if the run has no owners.
func (p *peers) newRouter(i *instance) ownership.Router {
	if p == nil {
		return nil
	}
	if p.w.frequent(Cluster) {
		return p.newMember(i)
	}
	r := &randomRouter{peerNet: peerNet{p, i}, id: fmt.Sprint("i", i.number), timeout: 1500 * time.Millisecond}
	if p.w.rng.IntN(2) == 0 {
		r.timeout = 10 * time.Second // with coarse times, few calls finish within a realistic timeout
	}
	p.byID[r.id] = i
	p.routers[i] = r
	return r
}

// step sometimes changes the owners or injects a fault between instances. It reports whether it has used the step.
func (p *peers) step() bool {
	switch n := p.w.rng.IntN(1000); {
	case p.contested:
		p.contested = false
		return n < 250 && p.changeTopic()
	case n < 6:
		p.togglePartition()
	case n < 18:
		return p.disturbOwner()
	case n < 21:
		return p.deliverHeld()
	case n >= 980:
		return p.cancelForwardedClaim()
	case p.w.frequent(Cluster):
		return p.stepMembers()
	case n < 33 || p.w.step == 1:
		p.assignOwners()
	default:
		return false
	}
	return true
}

// changeTopic changes the busiest topic and serves that op ahead of all others, so that the change falls between two
// attempts to commit a group.
func (p *peers) changeTopic() bool {
	w := p.w
	var changes []func() bool
	switch s := w.streams; {
	case w.scenario != nil:
		return false
	case s != nil:
		changes = []func() bool{s.renameRandom, s.link, s.forkRandom, s.seal, s.fence, s.singleTopic().split}
	default:
		l := &workload{w: w, topics: w.load.topics[:1], delayChanged: w.load.delayChanged}
		changes = []func() bool{l.split, l.merge}
		if w.opts.Seed%3 == 0 { // only in some runs, because nothing is forwarded for half an hour afterwards
			changes = append(changes, l.updateTopic)
		}
	}
	label := opLabel(w.opCount + 1)
	if !pick(w.load, changes)() {
		return false
	}
	w.count("topics changed during a failed call")
	w.serveAhead(label)
	return true
}

// assignment maps segments to servers by a hash.
type assignment struct {
	salt    string
	servers []ownership.ServerID
	// byTopic gives each topic one owner. Otherwise all topics are spread.
	byTopic bool
}

// assignOwners draws a new assignment. Some instances keep their old one, which may name dead servers.
func (p *peers) assignOwners() {
	w := p.w
	next := &assignment{salt: strconv.Itoa(w.step), byTopic: w.rng.IntN(5) > 0}
	for _, i := range w.instances {
		next.servers = append(next.servers, p.routers[i].id)
	}
	for _, i := range w.instances {
		if w.rng.IntN(4) > 0 {
			p.routers[i].assignment.Store(next)
			w.logf("i%d learns of new owners", i.number)
		}
	}
	for _, seg := range w.model.segments {
		owners := slices.DeleteFunc(slices.Clone(w.instances), func(i *instance) bool { return p.routers[i].serverOf(seg) != p.routers[i].id })
		if len(owners) > 1 && seg.Sealed == 0 {
			w.count("segments with several owners")
		}
	}
}

// randomRouter is an ownership.Router that follows an assignment, and keeps calling owners that do not respond.
type randomRouter struct {
	peerNet
	id         ownership.ServerID
	timeout    time.Duration
	assignment atomic.Pointer[assignment]
}

// serverOf returns the server that owns a segment's topic or prefers the segment, or "" before the first assignment.
func (r *randomRouter) serverOf(seg *record.Segment) ownership.ServerID {
	a := r.assignment.Load()
	if a == nil {
		return ""
	}
	key := string(seg.ID)
	if a.byTopic {
		key = string(seg.Topic)
	}
	return a.servers[hash(a.salt, key)%uint64(len(a.servers))]
}

// Owner implements ownership.Router.
func (r *randomRouter) Owner(topic queue.TopicID) ownership.ServerID {
	owner := r.serverOf(&record.Segment{Topic: topic})
	if owner == "" || owner == r.id || !r.assignment.Load().byTopic {
		return ""
	}
	return owner
}

// Prefers implements ownership.Router.
func (r *randomRouter) Prefers(seg *record.Segment) bool {
	return r.serverOf(seg) == r.id && !r.assignment.Load().byTopic
}

// Observe implements ownership.Router.
func (*randomRouter) Observe(*record.Segment) {}

// Call implements ownership.Router.
func (r *randomRouter) Call(ctx context.Context, to ownership.ServerID, method ownership.Method, body []byte, wait time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout+wait)
	defer cancel()
	return r.send(ctx, to, method, body)
}
