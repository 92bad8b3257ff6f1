package sim

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/primary"
)

// This file does for a simulated process what the PostgreSQL driver and the server do for a real one. An instance stands for
// the services that a process has built on one primary, and the instances of one process share a pool.

// pool is the database connections of a process.
type pool struct {
	tracker primary.Tracker
	// server is where the connections lead.
	server *server
	// reverts outlives the instances, as the connections do.
	reverts *consume.RevertQueue
}

// binding ties the stores of an instance to one primary.
type binding struct {
	pool    *pool
	server  *server
	primary *primary.Primary
	// retired means that the process has built a newer instance. This one only finishes its requests.
	retired bool
	// firstOp is the label of the first op that may use the binding. Only the bug keptSystem sets it.
	firstOp string
	// store and identity are set instead of the other fields in a run with copies.
	store    *metadataStore
	identity bucketowner.Identity
}

// openPool returns the pool of a new process, or nil if the run has no failovers.
func (d *database) openPool() *pool {
	if d == nil {
		return nil
	}
	p := &pool{reverts: consume.NewRevertQueue()}
	d.reconnect(p)
	return p
}

func (d *database) reconnect(p *pool) {
	p.server = d.primary
	if _, err := p.tracker.Observe(p.server.id); err != nil {
		d.w.violation("failover", "a process rejects the newest primary: %v", err)
	}
}

func (p *pool) bind() binding {
	if p == nil {
		return binding{}
	}
	return binding{pool: p, server: p.server, primary: p.tracker.Newest()}
}

func (b *binding) primaryID() primary.ID {
	if b.primary == nil {
		return primary.ID{}
	}
	return b.primary.ID
}

func (b *binding) replaced() bool {
	select {
	case <-b.primary.Replaced():
		return true
	default:
		return false
	}
}

// route chooses the server of a request. It fails if the request's store is bound to another primary.
func (d *database) route(r *request) error {
	w, i := d.w, r.inst
	if i == w.clients { // an upload, which may go through any process
		r.server = d.primary
		return nil
	}
	attempts := 2
	if i.pool.server.state == serving { // nothing tells the process that its connections are obsolete
		attempts = 15
		if i == w.instances[0] && len(w.instances) > 1 {
			attempts = 200 // long enough for clients to move back and forth between two primaries
		}
	}
	if i.pool.server != d.primary && (w.healed.Load() || w.rng.IntN(attempts) == 0) {
		d.reconnect(i.pool)
		w.logf("i%d reaches the new primary", i.number)
	}
	r.server = i.pool.server
	switch {
	case d.bug == admittedClaims && r.claims:
		return nil
	case r.label < i.firstOp:
		return lostResponse(r)
	}
	return i.primary.Admit(r.name)
}

// rebuildOne lets a process whose primary was replaced build new services. It returns false if there is no such process.
func (d *database) rebuildOne() bool {
	at := slices.IndexFunc(d.w.instances, func(i *instance) bool { return i.replaced() && !i.frozen })
	if at >= 0 {
		d.rebuild(at)
	}
	return at >= 0
}

// rebuild replaces the instance at an index of world.instances.
func (d *database) rebuild(at int) {
	w, old := d.w, d.w.instances[at]
	d.cancelJobs(old)
	if d.bug == keptSystem {
		d.rebind(old)
		return
	}
	old.retired = true
	old.system.Hub.Close()
	w.quiesce()
	w.instances[at] = w.buildInstance(old.skew, old.pool.bind())
	w.count("systems rebuilt")
	w.logf("i%d continues as i%d", old.number, w.instances[at].number)
	if w.peers != nil && !w.frequent(Cluster) {
		w.peers.assignOwners()
	}
}

func (d *database) cancelJobs(i *instance) {
	for _, o := range d.w.ops {
		if o.inst == i && slices.Contains([]string{"compact", "dispatch", "drain-outbox", "lead", "promote", "tick"}, o.kind()) {
			o.cancel()
		}
	}
	d.w.quiesce()
}

// admitCall reports whether a call reaches its owner. A rebuilt process has a new server ID, so it rejects calls to the old
// one. A cluster.Member must not call a server of another primary. The random router does, so its calls are rejected here.
func (d *database) admitCall(sender, owner *instance) bool {
	if sender.server != owner.server && d.w.frequent(Cluster) {
		d.w.violation("failover: call across primaries", "i%d calls i%d, which uses another primary", sender.number, owner.number)
	}
	return sender.server == owner.server && !owner.retired
}

// relay is a notify.Relay whose hints arrive when the scheduler delivers them, which may be after a failover.
type relay struct {
	deliver func(notify.Hint)
	// listening is set some time after the instance has started. Until then it misses all hints.
	listening bool

	mu        sync.Mutex // guards published
	published []notify.Hint
}

// Run implements notify.Relay. It only registers deliver.
func (r *relay) Run(_ context.Context, deliver func(notify.Hint)) { r.deliver = deliver }

// Publish implements notify.Relay.
func (r *relay) Publish(h notify.Hint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.published = append(r.published, h)
}

// Delivered implements notify.Relay. It confirms nothing, so a change waits until the caches have expired.
func (*relay) Delivered() <-chan struct{} { return make(chan struct{}) }

// takeHints removes the published hints, and returns them in an order that does not depend on goroutine timing.
func (r *relay) takeHints() []notify.Hint {
	r.mu.Lock()
	defer r.mu.Unlock()
	hints := r.published
	r.published = nil
	slices.SortFunc(hints, func(a, b notify.Hint) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Subject, b.Subject))
	})
	return slices.Compact(hints)
}

// deliverHints connects the relay of a random instance, or else delivers its hints. It returns false if there are none.
func (d *database) deliverHints() bool {
	w := d.w
	sender := pick(w.load, w.instances)
	if r := d.relays[sender]; !r.listening && !sender.frozen {
		r.listening = true
		w.logf("i%d listens for notifications", sender.number)
		r.deliver(notify.Hint{Kind: notify.KindGap})
		return true
	}
	hints := d.relays[sender].takeHints()
	for _, i := range w.instances {
		if i == sender || i.frozen || !d.relays[i].listening {
			continue
		}
		for _, h := range hints {
			if sender.server != d.primary {
				w.count("notifications from an old primary")
			}
			w.logf("i%d is notified by i%d: %c %s", i.number, sender.number, h.Kind, h.Subject)
			d.relays[i].deliver(h)
			w.quiesce()
		}
	}
	return len(hints) > 0
}
