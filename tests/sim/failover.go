package sim

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	failoverWorkload = "failover"
	// forwardedSub is the subscription whose trigger forwards the source topic to copiesTopic.
	forwardedSub, copiesTopic = "forwarded", "copies"
)

// failovers is the queue workload on a database that fails over (failover_database.go). Its source topic is also forwarded,
// read as a log and fed by an outbox. Clients learn nothing of a failover, so they keep using their receipts, sequences,
// idempotency keys, uploads and positions.
type failovers struct {
	*triggers
	source    *topicSpec
	forwarded *subSpec
	outbox    outboxTable
	drains    map[*instance]*outboxNet
	readers   []*logReader
	// receipts holds every claim that a client has received.
	receipts []*heldClaim
}

// withFailoverDefaults lets the seed choose what the options leave open. Options that select the standby get no other themes.
func withFailoverDefaults(opts Options) Options {
	if opts.Times == TimesBySeed {
		opts.Times = TimesCoarse // the published times are not those of PostgreSQL
	}
	if slices.Contains(opts.Often, Synchronous) || slices.Contains(opts.Often, Asynchronous) {
		return opts
	}
	opts.Often = slices.Clone(opts.Often)
	for _, choices := range [][]string{{Synchronous, Asynchronous}, {Ownership, Cluster, ""}, {Rates, "", ""}} {
		if theme := choices[hash(strconv.FormatUint(opts.Seed, 10), choices[0])%uint64(len(choices))]; theme != "" {
			opts.Often = append(opts.Often, theme)
		}
	}
	return opts
}

func newFailovers(w *world) scenario {
	f := &failovers{triggers: &triggers{workload: newWorkload(w)}, drains: make(map[*instance]*outboxNet)}
	f.source = f.topics[0]
	if c := &f.source.config; c.DefaultDelay > 0 { // most messages must reach the log before the next failover
		c.DefaultDelay, c.Delays = 0, record.DelaysAllowed
	}
	f.forwarded = &subSpec{topic: f.source, name: forwardedSub}
	f.forwarded.config.Ordering = record.OrderingKey
	copies := &topicSpec{name: copiesTopic, config: topics.Config{MinSegments: 1}}
	copies.subs = []*subSpec{{topic: copies, name: "s0"}}
	f.topics = []*topicSpec{f.source, copies, f.topics[len(f.topics)-1]}
	for _, p := range f.producers {
		p.topic = f.source
	}
	f.outbox.resume()
	f.addReaders()
	for i, a := range f.actions {
		// The forward and the readers need their topics, and the readers replace the reads at offsets from the model.
		if slices.Contains([]string{"delete-topic", "records", "message"}, a.name) {
			f.weights[i] = 0
		}
	}
	for _, a := range f.ownActions() {
		if !w.disabled(a.name) {
			f.actions = append(slices.Clip(f.actions), a)
			f.weights = append(f.weights, a.weight)
		}
	}
	w.profile.maxOps += 2 // the dispatcher and the outbox are long-running ops
	w.load = f.workload
	w.triggers = f.triggers
	return f
}

func (f *failovers) ownActions() []action {
	return []action{
		{name: "claim-source", weight: 40, begin: func(*workload) bool { return f.claimFrom(pick(f.workload, f.source.subs)) }},
		{name: "stale-receipt", weight: 20, begin: func(*workload) bool { return f.settleStale() }},
		{name: "read", weight: 50, begin: func(l *workload) bool { return f.promptly(pick(l, f.readers).step) }},
		{name: "read-both-primaries", weight: 25, begin: func(l *workload) bool { return pick(l, f.readers).readBothPrimaries() }},
		{name: "roll", weight: 25, begin: func(*workload) bool { return f.roll() }},
		{name: "lose-what-was-read", weight: 10, begin: func(*workload) bool { return f.loseWhatWasRead() }},
		{name: "merge-pages", weight: 5, begin: func(*workload) bool { return f.mergePages() }},
		{name: "dispatch", weight: 15, begin: func(*workload) bool { return f.running("dispatch") < 2 && f.promptly(f.dispatch) }},
		{name: "tick", weight: 3, begin: func(*workload) bool { f.tick(); return true }},
		{name: "outbox", weight: 12, begin: func(*workload) bool { return f.running("drain-outbox") < 2 && f.promptly(f.enqueueAndDrain) }},
	}
}

// promptly calls begin, and serves the first requests of its op ahead of all others. A job takes so many requests that it
// would otherwise rarely get to its writes between two failovers.
func (f *failovers) promptly(begin func() bool) bool {
	w, label := f.w, opLabel(f.w.opCount+1)
	if !begin() {
		return false
	}
	for range w.rng.IntN(40) {
		if !w.serveFirst(func(r *request) bool { return r.label == label }) {
			break
		}
	}
	return true
}

// running counts the ops of a kind that are in progress.
func (f *failovers) running(kind string) (n int) {
	for _, o := range f.w.ops {
		if o.kind() == kind {
			n++
		}
	}
	return n
}

func (f *failovers) next() {
	if f.w.opCount == 0 {
		f.setUp()
		return
	}
	for _, h := range f.claimed {
		if !slices.Contains(f.receipts, h) {
			f.receipts = append(f.receipts, h)
		}
	}
	f.draw()
}

// setUp creates the topics, the subscriptions and the forward, without faults.
func (f *failovers) setUp() {
	for _, i := range f.w.instances {
		f.w.resume(i)
	}
	f.w.healed.Store(true)
	defer f.w.healed.Store(false)
	for _, t := range slices.Backward(f.topics) {
		f.await(f.createTopic(t))
		for _, s := range t.subs {
			f.await(f.createSub(s))
		}
	}
	f.await(f.createSub(f.forwarded))
	f.await(f.call("add-trigger", func(ctx context.Context, s *system.System) error {
		_, _, err := s.Triggers.Put(ctx, f.source.name, forwardedSub, trigger.Config{Topic: copiesTopic, Timeout: 10 * time.Second})
		return err
	}, nil))
}

// roll moves a tail of the source into a page, so that processes cache pages that a failover takes back.
func (f *failovers) roll() bool {
	inst, id := f.instance(), pick(f.workload, f.openSegments(f.source.name)).ID
	f.w.begin(inst, fmt.Sprint("roll ", id), func(ctx context.Context) error {
		rollNow(ctx, inst, id)
		return nil
	}, nil)
	return true
}

// loseWhatWasRead lets a consumer and a reader see unreplicated messages, promotes the standby, and claims again.
// Random steps produce this order in only one run out of a hundred.
func (f *failovers) loseWhatWasRead() bool {
	w, d, inst := f.w, f.w.database, f.instance()
	idle := slices.IndexFunc(f.producers, func(p *producer) bool { return !p.busy && p.call == nil })
	if d.standby != nil || inst.frozen || inst.server != d.primary || idle < 0 {
		return false
	}
	f.pinned = inst
	defer func() { f.pinned = nil }()
	first, sub := opLabel(w.opCount+1), pick(f.workload, f.source.subs)
	claim := func(holdWrite bool) {
		f.beginClaim(sub, consume.ClaimRequest{Topic: f.source.name, Subscription: sub.name, MaxMessages: 100})
		f.serveFrom(first, holdWrite)
	}
	claim(false)
	d.stall()
	f.produceAs(f.producers[idle])
	f.serveFrom(first, false)
	f.roll()
	f.serveFrom(first, false)
	pick(f.workload, f.readers).readRound(func() { f.serveFrom(first, false) })
	claim(w.rng.IntN(3) > 0)

	d.promote()
	for _, i := range w.instances {
		if i == inst || i != w.instances[0] {
			d.reconnect(i.pool)
		}
	}
	f.serveFrom(first, false)
	process := slices.Index(w.instances, inst)
	d.rebuild(process)
	f.pinned = w.instances[process]
	claim(false)
	return true
}

// serveFrom serves the requests of the op with the label first and of all later ops, until they have none. With holdClaims,
// it leaves the writes of claims in flight.
func (f *failovers) serveFrom(first string, holdClaims bool) {
	for more := true; more; {
		more = f.w.serveFirst(func(r *request) bool { return r.label >= first && (!holdClaims || !r.claims) })
	}
}

// mergePages waits until the pages of the source are old enough, and compacts them. Often the standby misses that.
func (f *failovers) mergePages() bool {
	w := f.w
	if w.database.standby != nil {
		return false
	}
	time.Sleep(queue.CompactAge + tolerance)
	w.quiesce()
	for _, seg := range f.openSegments(f.source.name) {
		w.scheduleCompaction(seg.ID)
	}
	if !w.database.synchronous && w.rng.IntN(2) == 0 {
		w.database.stall()
	}
	return f.promptly(f.compact)
}

// settleStale settles a claim that a failover has lost, once another claim holds one of its IDs. The queue model reports a
// message that leaves a subscription without an ack of the claim that holds it.
func (f *failovers) settleStale() bool {
	m := f.w.model
	at := slices.IndexFunc(f.receipts, func(h *heldClaim) bool {
		first := h.receipts[0]
		if _, survived := m.claims[first.Claim]; survived || f.storedSub(h.sub) == nil {
			return false
		}
		_, left := m.unfinishedOf(f.storedSub(h.sub), first.Segment)
		return slices.ContainsFunc(h.receipts, func(r queue.Receipt) bool { return r.Segment == first.Segment && left[r.Lo].claim != nil })
	})
	if at < 0 {
		return false
	}
	f.w.count("stale receipts of IDs that are claimed again")
	settle := pick(f.workload, []func(*heldClaim){f.ack, f.ack, f.release, f.extend})
	settle(f.receipts[at])
	f.receipts = slices.Delete(f.receipts, at, at+1)
	return true
}

// drain checks that everything that the last primary has is sent on, read and delivered.
func (f *failovers) drain() {
	w := f.w
	if w.opCount == 0 {
		return
	}
	for _, step := range []func(){f.emptyOutbox, w.promoteAll, f.readers[0].readToEnd, f.readers[1].readToEnd, f.forwardAll, w.drainQueues} {
		if w.result.Finding == nil {
			step()
		}
	}
}

func (f *failovers) forwardAll() {
	const ticks = 15
	for range ticks {
		if f.w.result.Finding != nil || f.w.countUnfinished(f.source.name, f.storedSub(f.forwarded)) == 0 {
			return
		}
		f.tick()
		f.runDispatchers(0)
		time.Sleep(time.Minute)
	}
	f.w.violation(ruleForwardSkipped, "messages still wait after %d ticks", ticks)
}
