package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
)

const (
	copiesWorkload = "copies"
	copiesSteps    = 1000
	// maxStores bounds the metadata stores that exist at the same time.
	maxStores = 3
	// allRequests is more than the ops of a run have at one time.
	allRequests      = 1000
	suspensionReason = "a restore has begun"
	// settleTime is enough for two rotations, an objection, and the check at which the other store notices it.
	settleTime = 4*bucketowner.RotationInterval + 2*bucketowner.MaintainInterval
)

// copies is the workload in which copies of the metadata store share the bucket with their original, and the deletion gate must
// keep them apart (invariant 19). This file has the passing of time and what operators do. copies_store.go has the stores,
// copies_clients.go what their processes do, and copies_model.go the rules.
type copies struct {
	*workload
	gateModel
	bucket *sharedBucket
	// stores has the stores that have not been dropped. storeCount and runCount number their names and runs.
	stores               []*metadataStore
	storeCount, runCount int
	// eventDeck draws the events that the run has.
	eventDeck *workload
	// upgraded means that the deployment is older than the gate, so that only an operator may choose its first store.
	upgraded bool
	// tookOverLast means that the last store has taken over after the others were stopped.
	tookOverLast bool
}

// withCopiesDefaults chooses what the options leave open. One step of this workload can take half an hour, and its races are not
// decided by latencies.
func withCopiesDefaults(opts Options) Options {
	opts.Steps, opts.Times = cmp.Or(opts.Steps, copiesSteps), cmp.Or(opts.Times, TimesCoarse)
	return opts
}

func newCopies(w *world) scenario {
	c := &copies{workload: &workload{w: w}, eventDeck: &workload{w: w}, upgraded: w.rng.IntN(4) == 0 || w.frequent("upgrade")}
	c.opStarts, c.deletedByOthers = make(map[string]opStart), make(map[string]bool)
	c.bucket = newSharedBucket(c)
	w.rawBlobs = c.bucket.raw
	w.profile.longPauses, w.profile.veryLongPauses, w.profile.retention = 0, false, false // wait and shutDown pass the time
	w.profile.maxOps += maxStores
	c.topics = copiedTopics()
	c.addActions(c.workload, c.clientActions())
	c.addActions(c.workload, []action{
		{name: "wait", weight: 40, begin: func(*workload) bool { return c.wait() }},
		{name: "event", weight: 6, begin: func(*workload) bool { c.eventDeck.draw(); return true }},
	})
	events := c.events()
	if w.rng.IntN(5) == 0 { // a run in which nothing may need an operator
		events = slices.DeleteFunc(events, func(a action) bool { return a.rare })
	}
	c.addActions(c.eventDeck, events)

	c.chosen = c.addStore(memmeta.New(w.model), bucketowner.Identity{Name: "store0", Run: c.newRun()})
	c.chosen.claim()
	w.load, w.instances = c.workload, nil
	c.chosen.start()
	return c
}

func (c *copies) addActions(to *workload, all []action) {
	for _, a := range all {
		if c.w.frequent(a.name) {
			a.weight *= 5
		}
		if !c.w.disabled(a.name) {
			to.actions, to.weights = append(to.actions, a), append(to.weights, a.weight)
		}
	}
}

// events returns what happens to a deployment. The rare events are those that involve a copy or an operator.
func (c *copies) events() []action {
	event := func(name string, weight int, rare bool, begin func() bool) action {
		return action{name, weight, rare, func(*workload) bool { return begin() }}
	}
	return []action{
		event("dump", 5, true, func() bool { return c.takeCopy(pick(c.workload, c.stores), dump) }),
		event("snapshot", 9, true, func() bool { return c.takeCopy(c.chosen, snapshot) }),
		event("twin", 3, true, func() bool { return c.takeCopy(c.chosen, twin) }),
		event("start-copy", 6, true, c.startCopy),
		event("drop-copy", 8, true, c.dropCopy),
		event("take-over", 8, true, func() bool { return c.takeOver(c.instance()) }),
		event("overtake-deletion", 4, true, c.overtakeDeletion),
		event("suspend", 1, true, c.suspend),
		event("undelete", 8, true, c.undelete),
		event("take-over-first", 4, false, c.takeOverFirst),
		event("stamp", 6, false, func() bool { return c.instance().store.stamp() }),
		event("restart", 3, false, func() bool { return c.instance().store.restart() }),
		event("stall-standby", 8, false, func() bool { return c.instance().store.stallStandby() }),
		event("outage", 3, false, c.beginOutage),
		event("shut-down", 3, false, c.shutDown),
		event("settle", 4, false, func() bool { c.settle(); return true }),
	}
}

func (c *copies) next() {
	if c.w.opCount == 0 {
		c.setUp()
	} else {
		c.draw()
	}
	c.checkGates()
}

func (*copies) changed([]change) {}

// withoutFaults calls do once the processes have resumed and their requests have ended.
func (c *copies) withoutFaults(do func()) {
	w := c.w
	defer w.healed.Store(w.healed.Swap(true))
	for _, i := range w.instances {
		w.resume(i)
	}
	w.runUntilIdle()
	for w.result.Finding == nil && w.deliverLate() {
		w.runUntilIdle()
	}
	do()
}

// serve handles up to n requests, and returns false if there are more.
func (c *copies) serve(n int) bool {
	for range n {
		c.w.quiesce()
		if c.w.result.Finding != nil || !c.w.serveOne() {
			return true
		}
	}
	return false
}

// wait lets some minutes pass. It often ends between two store calls of a gate or a compactor, and often with an event.
func (c *copies) wait() bool {
	rng := c.w.rng
	for range 1 + rng.IntN(30) {
		c.serve(allRequests)
		c.checkGates()
		c.tick()
		for _, s := range c.stores {
			if s.standby != nil && rng.IntN(4) == 0 {
				s.failOver()
			}
		}
		calls := 8
		if rng.IntN(12) == 0 {
			c.compact()
			calls = 40
		}
		if !c.serve(1+rng.IntN(calls)) && rng.IntN(3) == 0 {
			c.interrupt()
			break
		}
	}
	return true
}

// interrupt sometimes lets an event or a process fault meet the requests that are in flight.
func (c *copies) interrupt() {
	c.w.quiesce()
	switch n := c.w.rng.IntN(8); {
	case n < 3:
		c.eventDeck.draw()
	case n == 3 && !c.w.disabled("process"):
		c.w.injectProcessFault()
	}
}

// tick lets a minute pass, and has a process of each running store maintain its gate.
func (c *copies) tick() {
	w := c.w
	time.Sleep(bucketowner.MaintainInterval)
	w.quiesce()
	for _, i := range w.instances {
		if i.frozen && w.rng.IntN(5) == 0 {
			w.resume(i)
		}
	}
	for _, s := range c.stores {
		if leaders := slices.DeleteFunc(s.processes(), func(i *instance) bool { return i.frozen }); len(leaders) > 0 {
			c.maintain(pick(c.workload, leaders))
		}
	}
}

// maintain starts a call of Maintain, and serves its first request, which is usually the only one.
func (c *copies) maintain(i *instance) {
	var status bucketowner.Status
	c.callOn(i, "maintain", func(ctx context.Context, s *system.System) (err error) {
		status, err = s.Gate.Maintain(ctx)
		return err
	}, func(o *op) {
		if o.ok() {
			o.summary = string(status.State)
			c.maintained(i.store, o.began)
		}
	})
	label := opLabel(c.w.opCount)
	c.w.serveFirst(func(r *request) bool { return r.label == label })
}

// settle stops the faults until every gate must have reached its final state, and checks those states.
func (c *copies) settle() {
	c.withoutFaults(func() {
		c.w.logf("the gates settle")
		for range settleTime / bucketowner.MaintainInterval {
			c.tick()
			c.w.runUntilIdle()
		}
		c.checkSettled()
	})
}

// shutDown lets hours or days pass in which no process does anything.
func (c *copies) shutDown() bool {
	d := pick(c.workload, []time.Duration{time.Hour, 3 * time.Hour, 7 * time.Hour, 50 * time.Hour})
	c.w.logf("everything stands still for %s", d)
	time.Sleep(d)
	c.w.quiesce()
	return true
}

// beginOutage makes the bucket unreachable for one store, or for all.
func (c *copies) beginOutage() bool {
	d, affected := time.Duration(1+c.w.rng.IntN(60))*time.Minute, c.stores
	if c.w.rng.IntN(2) == 0 {
		affected = []*metadataStore{pick(c.workload, c.stores)}
	}
	for _, s := range affected {
		s.outageUntil = time.Now().Add(d)
		c.w.logf("%s cannot reach the bucket for %s", s, d)
	}
	return true
}

// copyKind says how much of its original's identity a copy has.
type copyKind string

const (
	// dump has another name, as has a restored table.
	dump copyKind = "dump"
	// snapshot has the same name, and another run.
	snapshot copyKind = "snapshot"
	// twin has the same name and run, as has the clone of a running machine.
	twin copyKind = "twin"
)

// takeCopy copies a store as it is now. Half of the copies start at once.
func (c *copies) takeCopy(original *metadataStore, kind copyKind) bool {
	if len(c.stores) == maxStores {
		return false
	}
	identity := original.identity
	if kind != twin {
		identity.Run = c.newRun()
	}
	if kind == dump {
		identity.Name = fmt.Sprint("store", c.storeCount)
	}
	s := c.addStore(original.rawMeta.Clone(), identity)
	c.w.logf("%s is a %s of %s", s, kind, original)
	c.copied(s, original, kind)
	for _, o := range c.w.ops {
		if o.inst.store == original && (o.kind() == "maintain" || o.kind() == "compact") {
			c.w.count("copies taken during " + o.kind())
		}
	}
	if c.w.rng.IntN(2) == 0 {
		s.start()
		if kind == twin || c.w.rng.IntN(3) == 0 {
			c.purgeAndCompact(s)
		}
	}
	return true
}

// purgeAndCompact has a new copy free what it can before its gate may have noticed that it is one.
func (c *copies) purgeAndCompact(s *metadataStore) {
	t := pick(c.workload, c.topics[1:])
	i := s.processes()[0]
	c.callOn(i, "purge "+t.name, func(ctx context.Context, _ *system.System) error { return purge(ctx, i, t) }, nil)
	for _, visit := range []bool{true, false} {
		c.serve(allRequests)
		c.tick()
		c.compactOn(i, visit, nil)
	}
}

func (c *copies) startCopy() bool {
	s := pick(c.workload, c.stores)
	if s.started {
		return false
	}
	s.start()
	return true
}

func (c *copies) dropCopy() bool {
	s := pick(c.workload, c.stores)
	if s == c.chosen || s.mayTakeOver() || len(s.processes()) == len(c.w.instances) {
		return false
	}
	c.w.logf("%s is dropped", s)
	s.stop()
	c.stores = slices.DeleteFunc(c.stores, func(other *metadataStore) bool { return other == s })
	return true
}

// takeOverOp is the kind of the ops that choose their store.
const takeOverOp = "take-over"

func (c *copies) takeOver(i *instance) bool {
	s, began := i.store, c.moment()
	s.wantsBucket = true
	return c.callOn(i, takeOverOp, func(ctx context.Context, sys *system.System) error { return sys.Gate.TakeOver(ctx) }, func(o *op) {
		if o.ok() && s.chosenAt < began {
			c.w.violation(ruleOperator, "%s has succeeded, but %s was not chosen", o.label, s)
		}
	})
}

// overtakeDeletion holds back a deletion of the chosen store, while another store takes over and compacts.
func (c *copies) overtakeDeletion() bool {
	w, successor := c.w, c.instance()
	if successor.store == c.chosen || successor.frozen || !c.chosen.started {
		return false
	}
	c.compactOn(pick(c.workload, c.chosen.processes()), false, nil)
	isDeletion := func(r *request) bool {
		return r.name == "delete objects" && r.stage == sent && w.opKinds[r.label] == "compact"
	}
	for w.serveFirst(func(r *request) bool { return !isDeletion(r) }) {
	}
	held := w.requests()
	if len(held) == 0 {
		return true
	}
	w.net.setStage(held[0], accepted)
	c.takeOver(successor)
	c.serve(allRequests)
	time.Sleep(time.Duration(w.rng.IntN(100)) * time.Second)
	c.compactOn(successor, false, nil)
	c.serve(allRequests)
	if w.net.isParkedAt(held[0], accepted) {
		w.net.setStage(held[0], sent)
	} else { // its caller has given up, but it is still in transit
		w.queueLate(held[0])
	}
	w.count("deletions overtaken by a takeover")
	return true
}

// upgrade stops the original, which stands for a store of a version without tokens. It takes some copies of that state, and starts
// any of the stores first.
func (c *copies) upgrade() {
	w, original := c.w, c.chosen
	w.logf("%s stops for its upgrade", original)
	original.stop()
	original.started = false
	for range w.rng.IntN(maxStores) {
		c.takeCopy(original, pick(c.workload, []copyKind{dump, snapshot, twin}))
	}
	if len(w.instances) == 0 {
		pick(c.workload, c.stores).start()
	}
}

// takeOverFirst does what `spillway takeover` does after an upgrade.
func (c *copies) takeOverFirst() bool {
	if c.latestToken != "" {
		return false
	}
	i := c.instance()
	i.store.wantsBucket = true
	return c.callOn(i, takeOverOp, func(ctx context.Context, sys *system.System) error { return sys.Gate.TakeOverFirst(ctx) }, nil)
}

func (c *copies) suspend() bool {
	i, began := c.instance(), c.moment()
	reason := fmt.Sprint(suspensionReason, " in op ", c.w.opCount)
	return c.callOn(i, "suspend", func(ctx context.Context, s *system.System) error { return s.Gate.Suspend(ctx, reason, "") }, func(o *op) {
		if o.ok() && c.suspendedAt < began {
			c.w.violation(ruleOperator, "%s has succeeded, but has closed no gate", o.label)
		}
	})
}

// undelete gives the chosen store back the objects that other stores have deleted, as a restore does.
func (c *copies) undelete() bool {
	s := c.chosen
	if s.isIntact() {
		return false
	}
	var archive string
	c.w.withReplica(s.replica, func() { archive = blob.PrefixFiles + string(c.topicID(archivedTopic)) })
	for _, key := range s.neededObjects() {
		if !strings.HasPrefix(key, blob.PrefixFiles) || strings.HasPrefix(key, archive) { // the store may have removed another topic since
			c.bucket.undelete(key)
		}
	}
	for _, item := range s.rawMeta.All() {
		if key := objectOfUsage(item.Record); key != "" && !c.bucket.has(key) {
			c.deletedByOthers[key] = true
		}
	}
	c.w.logf("the objects of %s are undeleted", s)
	s.intactSince = c.moment()
	clear(s.batches) // the lists of dropped batches may have been missing
	return true
}

// drain checks the final states of the gates, and that closed gates stop no other work. Then one store is left, which must have
// all its messages and files, and nothing else.
func (c *copies) drain() {
	w := c.w
	if w.opCount == 0 {
		return
	}
	w.instances = nil
	for _, s := range c.stores {
		s.start()
	}
	for _, step := range []func(){c.settle, c.checkWorkGoesOn, c.keepOneStore, w.fsck, c.collectPostponed, c.collectAll, c.checkFiles, c.collectForeign, w.fsck} {
		if w.result.Finding == nil {
			step()
		}
	}
}

// keepOneStore stops all stores but one, which takes over unless its gate is open.
func (c *copies) keepOneStore() {
	w, kept := c.w, pick(c.workload, c.stores)
	for _, s := range c.stores {
		if s != kept {
			s.stop()
		}
	}
	c.stores, w.replica = []*metadataStore{kept}, kept.replica
	if !kept.deletes() || kept != c.chosen {
		c.await(c.takeOver(w.instances[0]))
		time.Sleep(bucketowner.DrainTime + tolerance)
		c.tookOverLast = true
	}
	c.undelete()
}
