package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// Options configure a run. Equal options produce identical runs.
type Options struct {
	Seed uint64
	// Steps is the number of scheduler steps before faults stop and the run is drained. 0 means 3,000, 1,000 with copies,
	// and 8,000 with starvation.
	Steps int
	// Streams selects the workload that races renames, links, forks, seals, fences and truncations. Call
	// Result.CheckHistory after such a run.
	Streams bool
	// Workload, if set, selects one of Workloads instead.
	Workload string
	// Times selects the latency model of the stores.
	Times Times
	// Without disables kinds of faults and ops by name (see Kinds). Shrink uses it.
	Without []string
	// Often makes kinds of faults, and ops of the queue workload, more frequent, by name. It also selects the themes
	// Floods, Groups, LargeGroups, Operators, Compression, Rates, Ownership, Cluster, Signals, Reverts, Distributions, Tenants, LongCalls
	// and LongClaims.
	Often []string
	// Skip lists request faults to omit, numbered from 1 in the order in which they occur.
	Skip []int
	// Mutation, if set, is injected into the stores.
	Mutation *Mutation
	// Record records what clients observe in Result.Recorded, and adds ops that only the history checker validates.
	Record bool
	// IgnoreModel ignores the model's findings, so that only the recorded history can reveal a bug.
	IgnoreModel bool

	// script, if set, drives and checks the run in place of the workloads and their models.
	script func(*world)
	// totals gives the subscriptions a completion topic, so that they count their jobs.
	totals bool
}

// Finding is a violated guarantee.
type Finding struct {
	Step int
	// Rule names the guarantee, and Text describes the violation.
	Rule, Text string
}

// String returns the step, rule and text on one line.
func (f *Finding) String() string { return fmt.Sprintf("step %d: %s: %s", f.Step, f.Rule, f.Text) }

// Result is the outcome of a run.
type Result struct {
	// Finding is the first violation, or nil.
	Finding *Finding
	// Times is the latency model that the run used.
	Times   Times
	History []string
	// Counts counts the ops and events of the run by kind.
	Counts map[string]int
	// Faults is the number of request faults, including those that Options.Skip omitted.
	Faults int
	// Latencies holds the durations of fault-free requests by kind. Only runs with published times fill it.
	Latencies map[string][]time.Duration
	// Recorded is what clients observed. It is nil unless Options.Record or Options.Streams is set.
	Recorded *history.History

	steps int
}

// Text returns the whole history, one event per line.
func (r *Result) Text() string { return strings.Join(r.History, "\n") + "\n" }

const (
	defaultSteps = 3000
	// maxSkew is the maximum error of an instance's clock, and tolerance the maximum difference between two clocks.
	maxSkew   = 2 * time.Second
	tolerance = 2 * maxSkew
	// maxTravel bounds how long a request can be in flight: the stores reject older signatures.
	maxTravel = 15 * time.Minute
)

// instance is one simulated process, with its own caches and clock.
type instance struct {
	number int
	skew   time.Duration
	system *system.System
	// log performs forced rolls, and keeper takes leases on behalf of the workload.
	log    *segment.Log
	keeper *lease.Keeper
	// binding is the zero value unless the stores can fail over or be copied.
	binding

	mu sync.Mutex // guards running and frozen
	// running is closed while the process is not frozen.
	running chan struct{}
	frozen  bool

	// dead is guarded by network.mu.
	dead bool
}

func (i *instance) now() queue.Millis { return queue.MillisOf(time.Now().Add(i.skew)) }

func (i *instance) awaitResume() {
	i.mu.Lock()
	ch := i.running
	i.mu.Unlock()
	<-ch
}

// replica is a pair of stores with the model of their contents. The model reads rawMeta and rawBlobs, which hold the true
// contents, directly and without faults.
type replica struct {
	rawMeta  *memmeta.Store
	rawBlobs *memblob.Store
	// records and objects are the raw stores, wrapped by the model's watcher and then by the mutation.
	records meta.Store
	objects blob.Store
	model   *model
}

func newReplica(m *model, records *memmeta.Store, objects *memblob.Store) *replica {
	r := &replica{
		rawMeta: records, rawBlobs: objects, model: m,
		records: &watchedMeta{Store: records, model: m}, objects: &watchedObjects{blobtest.Checked(m, objects), m},
	}
	if mutation, seed := m.w.opts.Mutation, m.w.opts.Seed; mutation != nil {
		if mutation.Records != nil {
			r.records = mutation.Records(r.records, rand.New(rand.NewPCG(seed, 2))) // #nosec G404 -- repeatable
		}
		if mutation.Objects != nil {
			r.objects = mutation.Objects(r.objects, rand.New(rand.NewPCG(seed, 2))) // #nosec G404 -- repeatable
		}
	}
	return r
}

// world is the state of one run. Its methods are the scheduler.
type world struct {
	// skipsCacheWaits is set if an instance takes itself for the only one, and so does not wait until the others see its changes.
	skipsCacheWaits bool

	// replica changes only in a run with failovers or copies.
	*replica

	opts     Options
	rng      *rand.Rand
	ids      *idSource
	token    *runToken
	net      *network
	database *database // nil unless the stores can fail over
	load     *workload
	streams  *streams  // nil unless Options.Streams
	scenario scenario  // nil unless Options.Workload
	triggers *triggers // nil unless the scenario runs dispatchers
	jobs     *jobs     // nil unless it is the scenario
	peers    *peers    // nil unless segments have owners
	signals  *signals  // nil unless polls rely on signals
	rec      *recording
	timing   *timing
	// activities is nil unless it is the scenario.
	activities *activities

	instances     []*instance
	instanceCount int
	clients       *instance
	ops           []*op
	opCount       int
	// opKinds holds the kind of each op, by label.
	opKinds map[string]string
	fates   map[claimedMessage]claimFate

	profile profile
	step    int
	faults  int
	began   time.Time
	healed  atomic.Bool
	history []string
	result  *Result
	// forwardedAt is the last step in which a message reached a destination for the first time.
	forwardedAt int
	// hasShards is set once a leaf has been stored in a shard of its cursor.
	hasShards bool
}

// Run executes one run. It must be called inside a testing/synctest bubble.
func Run(opts Options) *Result {
	if opts.Workload == copiesWorkload {
		opts = withCopiesDefaults(opts)
	}
	if opts.Workload == starvationWorkload && opts.Steps == 0 {
		opts.Steps = starvationSteps
	}
	if opts.Steps == 0 {
		opts.Steps = defaultSteps
	}
	if opts.Workload == failoverWorkload {
		opts = withFailoverDefaults(opts)
	}
	w := &world{
		opts: opts, rng: rand.New(rand.NewPCG(opts.Seed, 1)), // #nosec G404 -- must be repeatable, not secret
		token: &runToken{}, began: time.Now(), timing: newTiming(&opts),
		opKinds: make(map[string]string), fates: make(map[claimedMessage]claimFate),
		result: &Result{Counts: make(map[string]int), Latencies: make(map[string][]time.Duration)},
	}
	w.result.Times = w.timing.kind()
	w.logf("seed %d, %s", opts.Seed, w.timing.text)
	w.ids = newIDSource(opts.Seed, w.token)
	w.ids.register(scheduler)
	w.net = &network{world: w, counts: make(map[string]int)}
	m := newModel(w)
	w.replica = newReplica(m, memmeta.New(m), memblob.New(m, time.Now, memblob.Options{IDs: w.ids.ids()}))
	w.drawProfile()
	w.database = newDatabase(w)
	w.rec = newRecording(w)
	w.peers = newPeers(w)
	w.signals = newSignals(w)
	w.clients = w.newInstance()
	if w.peers != nil || w.signals != nil {
		w.instances = append(w.instances, w.newInstance())
	}
	for range 1 + w.rng.IntN(3) {
		w.instances = append(w.instances, w.newInstance())
	}
	for w.competes() && len(w.instances) < competingInstances {
		w.instances = append(w.instances, w.newInstance())
	}
	switch {
	case opts.Workload != "":
		w.scenario = scenarios()[opts.Workload](w)
	case opts.Streams:
		w.instances = append(w.instances, w.newInstance())
		w.streams = newStreams(w)
		w.load = w.streams.workload
	default:
		w.load = newWorkload(w)
	}
	if opts.script != nil {
		opts.script(w)
	} else {
		w.run()
	}
	w.close()
	w.result.History, w.result.Faults, w.result.steps = w.history, w.faults, w.step
	if w.rec.enabled() {
		w.result.Recorded = w.rec.rec.History()
	}
	if w.ids.unowned > 0 {
		w.result.Counts["random draws outside any op"] = w.ids.unowned
	}
	return w.result
}

// newInstance starts a process.
func (w *world) newInstance() *instance {
	return w.buildInstance(w.drawSkew(), w.database.openPool().bind())
}

// drawSkew returns the error of a new process's clock.
func (w *world) drawSkew() (skew time.Duration) {
	if w.profile.skew && w.instanceCount > 0 {
		skew = (time.Duration(w.rng.Int64N(int64(tolerance))) - maxSkew).Round(time.Millisecond)
	}
	if w.opts.Workload == activityWorkload {
		skew = min(max(skew*(queue.ClockSlack/maxSkew), -activitySkew), activitySkew) // half of the clocks are at a limit
	}
	return skew
}

// buildInstance builds the services of a process.
func (w *world) buildInstance(skew time.Duration, stores binding) *instance {
	i := &instance{number: w.instanceCount, skew: skew, running: make(chan struct{}), binding: stores}
	close(i.running)
	w.instanceCount++
	shared := w.opts.Streams || w.opts.Workload != "" || w.peers != nil || w.signals != nil || w.frequent(Rates) || w.distributes() ||
		w.frequent("seek")
	if m := w.opts.Mutation; m != nil && i.number > 0 {
		skew, shared = skew+m.ClockAhead, shared && !m.Unshared
	}
	deps := system.Deps{
		Meta: &metaNet{w.net, i}, Blob: &blobNet{w.net, i}, Presigner: &blobNet{w.net, i},
		IDs: w.ids.ids(), Clock: w.clock(skew), KeepSealed: w.keepSealed(),
		MaxCursorBytes: w.profile.cursorBytes, MinCompetitors: w.minCompetitors(), Profile: w.systemProfile(i, shared), Triggers: w.triggerHooks(i),
		Router: w.peers.newRouter(i), Primary: i.primaryID(), Relay: w.newRelay(i), Reverts: w.revertQueue(i.pool),
	}
	w.skipsCacheWaits = w.skipsCacheWaits || !deps.Profile.Shared
	if i.store != nil {
		i.store.addGate(&deps)
	}
	if deps.Profile.SaveRoundTrips { // as on PostgreSQL
		deps.RecordCache, deps.Meta = teststore.NewRecordCache(deps.Meta)
	}
	i.system = system.New(deps)
	stopRelay := i.system.StartRelay()
	stopRelay()                                                     // the simulated relay needs no goroutine
	if compactor := w.compactor(i, w.clock(skew)); i.store == nil { // a process with a gate keeps the compactor that is wired to it
		i.system.Compact = compactor
	}
	return i
}

// isFunction reports whether an instance coordinates with others as a Lambda function does. The other instances of such a run
// stand for servers, or for the previous version.
func (w *world) isFunction(i *instance) bool {
	onServers := w.frequent(Ownership) || w.frequent(Signals) || w.opts.Workload == failoverWorkload
	forRates := w.frequent(Rates) && w.opts.Seed%2 == 0 && !onServers
	return (w.profile.paidRequests || forRates) && i.number%3 != 2 || w.competes() && i.number%competingInstances != 2
}

// systemProfile returns the profile of an instance. Every instance has PayloadTTL, because all use the same store. Some
// runs turn off the write cache on every profile, so that claims read their bodies from the stores and meet faults there.
func (w *world) systemProfile(i *instance, shared bool) system.Profile {
	var p system.Profile
	switch {
	case w.profile.paidRequests && w.isFunction(i):
		p = system.AWSProcess()
	case shared:
		p = system.PostgreSQL()
	default:
		p = system.Embedded()
	}
	p.PayloadTTL = true
	p.ActivityIndex = !w.precedesIndex()
	p.ProcessPerRequest = w.isFunction(i) // without the write cache, this turns AWSProcess into system.Lambda
	p.HeadProducers = w.profile.producers
	if !w.profile.cacheWrites {
		p.CacheWrites = false
		p.Handoff = false
	}
	return p.WithCommitInterval(w.profile.commitInterval)
}

// run takes the configured number of steps, then stops the faults and drains.
func (w *world) run() {
	for w.step = 1; w.step <= w.opts.Steps || w.awaitsDeliveries(); w.step++ {
		w.quiesce()
		if w.result.Finding != nil {
			return
		}
		w.takeStep()
		if w.step%500 == 0 {
			w.model.audit()
		}
	}
	w.quiesce()
	if w.result.Finding == nil {
		w.drain()
	}
	if w.result.Finding == nil {
		w.model.audit()
	}
}

// stalled reports whether the drain has run for too long without progress. The work of forwarding grows with the number of
// subscribers, but is finite, because the model accepts each copy only once.
func (w *world) stalled() bool { return w.step > max(w.opts.Steps, w.forwardedAt)+200_000 }

// quiesce lets the goroutines run one at a time until all are blocked, and then finishes the ops that have ended.
func (w *world) quiesce() {
	for synctest.Wait(); w.token.grantNext(); {
		synctest.Wait()
	}
	w.model.presigned(w.net.takeSigned())
	// Finish ops in the order of their numbers, regardless of which ended first.
	left := w.ops[:0]
	var ended []*op
	for _, o := range w.ops {
		if o.ended() {
			ended = append(ended, o)
			continue
		}
		left = append(left, o)
	}
	w.ops = left
	for _, o := range ended {
		w.finish(o)
	}
	w.model.enforceRates()
}

// logf adds a line to the history.
func (w *world) logf(format string, args ...any) {
	at := time.Since(w.began).Round(time.Millisecond)
	w.history = append(w.history, fmt.Sprintf("%5d %10s  ", w.step, at)+fmt.Sprintf(format, args...))
}

// violation reports a violated rule. The first one becomes the run's Finding.
func (w *world) violation(rule, format string, args ...any) {
	f := &Finding{Step: w.step, Rule: rule, Text: fmt.Sprintf(format, args...)}
	if w.opts.IgnoreModel {
		w.logf("ignored: %s: %s", rule, f.Text)
		return
	}
	w.logf("FINDING: %s: %s", rule, f.Text)
	if w.result.Finding == nil {
		w.result.Finding = f
	}
}

func (w *world) count(what string) { w.result.Counts[what]++ }

// takeStep makes one scheduling decision.
func (w *world) takeStep() {
	if w.signals != nil {
		w.signals.tick()
	}
	switch {
	case w.database != nil && w.database.step():
	case w.peers != nil && w.peers.step():
	case w.frequent(Reverts) && w.stepReverts():
	case w.rng.IntN(10_000) < w.profile.processFaults:
		w.injectProcessFault()
	case w.rng.IntN(100) < w.profile.lateRequests && w.deliverLate():
	case len(w.ops) < w.profile.maxOps && (len(w.ops) == 0 || w.rng.IntN(4) == 0):
		w.load.begin()
	case w.rng.IntN(100) < w.profile.serveChance && w.serveOne():
	default:
		w.advanceTime()
	}
}

// advanceTime lets time pass: usually milliseconds, sometimes minutes or more.
func (w *world) advanceTime() {
	d := time.Duration(1+w.rng.IntN(20)) * time.Millisecond
	switch n := w.rng.IntN(1000); {
	case w.profile.veryLongPauses && n >= 990:
		d = time.Duration(10+w.rng.IntN(60)) * time.Minute
		w.count("very long time jumps")
	case n < w.profile.longPauses:
		d = time.Duration(5+w.rng.IntN(240)) * time.Second
		w.count("long time jumps")
	case n < 60:
		d = time.Duration(w.rng.IntN(3000)) * time.Millisecond
	}
	defer w.sweepExpired()
	if w.timing.published() {
		w.serveFor(d)
		return
	}
	time.Sleep(d)
}

// requests returns the requests that the scheduler may handle, in an order that does not depend on goroutine timing.
func (w *world) requests() []*request {
	w.net.mu.Lock()
	defer w.net.mu.Unlock()
	var out []*request
	for _, r := range w.net.parked {
		if r.stage == sent || r.stage == served && !r.inst.frozen {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, (*request).compare)
	return out
}

// deliverLate delivers or drops a random late request. It returns false if there is none.
func (w *world) deliverLate() bool {
	w.net.mu.Lock()
	if len(w.net.late) == 0 {
		w.net.mu.Unlock()
		return false
	}
	slices.SortFunc(w.net.late, (*request).compareLate)
	i := w.rng.IntN(len(w.net.late))
	r := w.net.late[i]
	w.net.late = slices.Delete(w.net.late, i, i+1)
	w.net.mu.Unlock()
	if w.rng.IntN(8) == 0 || time.Since(r.since) > maxTravel {
		w.logf("%s is lost in flight", r)
		return true
	}
	_, err := r.do(true)
	w.count("late requests")
	w.logf("%s arrives late, sent %s ago: %s", r, time.Since(r.since).Round(time.Millisecond), outcome(err))
	return true
}

func outcome(err error) string {
	if err == nil {
		return "done"
	}
	if r, ok := meta.AsConditionFailed(err); ok {
		return "condition failed: " + r.Reason.String()
	}
	return queue.KindOf(err).String()
}

// injectProcessFault freezes, resumes or replaces a random process.
func (w *world) injectProcessFault() {
	i := w.instances[w.rng.IntN(len(w.instances))]
	switch {
	case i.frozen:
		w.resume(i)
	case w.rng.IntN(2) == 0 && !w.disabled("freeze"):
		w.freeze(i)
	case !w.disabled("kill"):
		w.replace(i)
	}
}

func (w *world) freeze(i *instance) {
	i.mu.Lock()
	i.frozen, i.running = true, make(chan struct{})
	i.mu.Unlock()
	w.count("freezes")
	w.logf("i%d freezes", i.number)
}

// replace kills a process and starts another.
func (w *world) replace(i *instance) {
	w.kill(i)
	var next *instance
	if i.store != nil {
		next = i.store.newProcess()
	} else {
		next = w.newInstance()
	}
	w.instances[slices.Index(w.instances, i)] = next
	w.logf("i%d starts, clock %s off", next.number, next.skew)
}

func (w *world) resume(i *instance) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.frozen {
		i.frozen = false
		close(i.running)
		w.logf("i%d resumes", i.number)
	}
}

// kill terminates a process. Writes that it has already sent may still arrive.
func (w *world) kill(i *instance) {
	w.count("kills")
	w.logf("i%d dies", i.number)
	w.net.mu.Lock()
	i.dead = true
	parked := slices.Clone(w.net.parked)
	w.net.mu.Unlock()
	slices.SortFunc(parked, (*request).compare)
	for _, o := range w.ops {
		if o.inst == i {
			o.killed = true
		}
	}
	for _, r := range parked {
		if r.inst != i {
			continue
		}
		w.countGroup(r, "whose process dies")
		w.net.respond(r, nil, requestError(r, queue.KindCanceled))
		if r.write && r.stage == sent && w.rng.IntN(2) == 0 {
			w.net.mu.Lock()
			w.net.late = append(w.net.late, r)
			w.net.mu.Unlock()
		}
	}
	w.resume(i)
	for _, o := range w.ops {
		if o.inst == i {
			o.cancel()
		}
	}
	i.system.Hub.Close()
}

// close stops every goroutine of the run.
func (w *world) close() {
	w.net.mu.Lock()
	w.net.closed = true
	parked := slices.Clone(w.net.parked)
	w.net.mu.Unlock()
	w.token.release()
	for _, r := range parked {
		w.net.respond(r, nil, requestError(r, queue.KindCanceled))
	}
	for _, i := range w.instances {
		i.mu.Lock()
		if i.frozen {
			i.frozen = false
			close(i.running)
		}
		i.mu.Unlock()
		i.system.Hub.Close()
	}
	for _, o := range w.ops {
		o.cancel()
	}
	for range 100 {
		synctest.Wait()
		w.ops = slices.DeleteFunc(w.ops, (*op).ended)
		time.Sleep(time.Second)
	}
}

// op is one client call, such as a produce or a claim.
type op struct {
	number      int
	label       string
	description string
	inst        *instance
	began       time.Time
	cancel      context.CancelFunc
	// killed means that the op's process died, so the client gets no response.
	killed bool
	done   chan struct{}
	// onDone, if set, checks the response. It runs in the scheduler.
	onDone  func(o *op)
	err     error
	summary string
}

// opLabel returns the label of an op. Labels sort like the numbers.
func opLabel(number int) string { return fmt.Sprintf("op%05d", number) }

// kind returns the first word of the description, such as "produce".
func (o *op) kind() string {
	kind, _, _ := strings.Cut(o.description, " ")
	return kind
}

// ok reports whether the client received a successful response.
func (o *op) ok() bool { return !o.killed && o.err == nil }

func (o *op) ended() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

// begin starts an op. do runs in a new goroutine, and then runs in the scheduler after do has returned.
func (w *world) begin(inst *instance, what string, do func(ctx context.Context) error, then func(o *op)) {
	w.opCount++
	o := &op{
		number: w.opCount, label: opLabel(w.opCount), description: what, inst: inst,
		began: time.Now(), done: make(chan struct{}), onDone: then,
	}
	ctx := context.WithValue(context.Background(), labelKey{}, o.label)
	ctx, o.cancel = context.WithCancel(keylock.WithYield(ctx, w.awaitToken))
	ctx = &tokenContext{ctx, w}
	w.ops = append(w.ops, o)
	w.count(o.kind())
	w.opKinds[o.label] = o.kind()
	w.logf("%s i%d begins: %s", o.label, inst.number, what)
	go func() {
		defer close(o.done)
		w.token.wait(o.label, w.ids.register(o.label))
		o.err = do(ctx)
	}()
}

// runOp starts an op on the first instance and runs the scheduler until all ops have ended.
func (w *world) runOp(what string, do func(context.Context, *system.System) error, then func(o *op)) error {
	var failed error
	inst := w.instances[0]
	w.begin(inst, what, func(ctx context.Context) error { return do(ctx, inst.system) }, func(o *op) {
		failed = o.err
		if then != nil {
			then(o)
		}
	})
	w.runUntilIdle()
	return failed
}

// finish checks the response of an op. No injected fault may surface as an internal or corruption error.
func (w *world) finish(o *op) {
	o.cancel()
	o.summary = "ok"
	switch {
	case o.killed:
		o.summary = "killed"
	case o.err != nil:
		o.summary = abbreviate(o.err.Error())
		if k := queue.KindOf(o.err); k == queue.KindInternal || k == queue.KindCorrupt {
			w.violation("errors", "%s (%s) fails with %v", o.label, o.description, o.err)
		}
	}
	if o.onDone != nil {
		w.withReplica(w.replicaFor(o), func() { o.onDone(o) })
	}
	w.logf("%s i%d ends: %s", o.label, o.inst.number, o.summary)
}

// scenario is a workload that Options.Workload selects, with its own model. Only the scheduler goroutine uses it.
type scenario interface {
	// next starts a random op.
	next()
	// changed checks the changes that one request made.
	changed(all []change)
	// drain finishes the run and checks the final state, after the faults have stopped.
	drain()
}

// scenarios returns the constructors of the scenarios by name. Each constructor also sets world.load.
func scenarios() map[string]func(*world) scenario {
	return map[string]func(*world) scenario{
		activityWorkload:   newActivities,
		copiesWorkload:     newCopies,
		failoverWorkload:   newFailovers,
		fanOutWorkload:     newFanOuts,
		forwardWorkload:    newForwards,
		freeingWorkload:    newFreeing,
		jobsWorkload:       newJobs,
		namedWorkload:      newNamedJobs,
		"redrive":          newRedrives,
		starvationWorkload: newStarvation,
		"triggers":         newTriggers,
	}
}

// Workloads returns the valid values of Options.Workload.
func Workloads() []string { return sortedKeys(scenarios()) }
