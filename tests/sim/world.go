package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

// Options say what a run does; runs of equal options are equal.
type Options struct {
	Seed uint64
	// Steps is the number of decisions before everything is healed and drained; 0 means 3,000.
	Steps int
	// Streams chooses the workload that races renames, links, forks, seals, fences and truncations. Result.Judge completes it.
	Streams bool
	// Workload, if set, chooses one of Workloads instead.
	Workload string
	// Times are the stores' times.
	Times Times
	// Without turns whole kinds of faults and ops off, by name: a shrunk schedule.
	Without []string
	// Often makes kinds of faults, and ops of the workload of queues, frequent, by name.
	Often []string
	// Skip lists faults of requests, by their number from 1, that do not happen.
	Skip []int
	// Mutation, if any, is built into the stores.
	Mutation *Mutation
	// KnownIssues are rules whose violations are known and do not fail the run.
	KnownIssues []string
	// Record records what clients see (Result.Recorded), and adds calls that are only worth recording.
	Record bool
	// IgnoreModel ignores what the model finds, so that only the recorded history can show a fault.
	IgnoreModel bool

	// script, if any, takes the steps and judges them, in place of the workloads and their models.
	script func(*world)
}

// Finding is a broken guarantee.
type Finding struct {
	Step int
	// Rule names the guarantee, Text says how it was broken.
	Rule, Text string
}

// String renders step, rule and text.
func (f *Finding) String() string { return fmt.Sprintf("step %d: %s: %s", f.Step, f.Rule, f.Text) }

// Result is what came of a run.
type Result struct {
	// Finding is the first broken guarantee; nil if there is none.
	Finding *Finding
	// Times are those that the run had.
	Times   Times
	History []string
	// Counts tell what was done, by kind.
	Counts map[string]int
	// Known counts findings that Options.Knowing let pass.
	Known map[string]int
	// Faults is how many faults of requests there were, those left out included.
	Faults int
	// Took is how long requests without a fault took, by their kind, in a run with published times.
	Took map[string][]time.Duration
	// Recorded is what clients saw; nil unless Options.Record or Options.Streams.
	Recorded *history.History

	steps int
}

// Text is the whole history.
func (r *Result) Text() string { return strings.Join(r.History, "\n") + "\n" }

const (
	defaultSteps = 3000
	// maxSkew is how far an instance's clock is off at most; tolerance is how far those of two are
	// apart.
	maxSkew   = 2 * time.Second
	tolerance = 2 * maxSkew
	// maxTravel bounds how long a request is on its way: a store refuses what was signed longer ago.
	maxTravel = 15 * time.Minute
)

// instance is one process.
type instance struct {
	number int
	skew   time.Duration
	system *system.System
	// log is for rolls that no commit asked for, keeper for leases that no use case takes.
	log    *segment.Log
	keeper *lease.Keeper

	mu sync.Mutex // guards what follows
	// running is closed while the process runs.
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

// world is one run.
type world struct {
	opts     Options
	rng      *rand.Rand
	ids      *idSource
	token    *runToken
	truth    *memmeta.Store
	records  meta.Store // the truth, watched by the model, behind the mutation
	objects  blob.Store
	bodies   blob.Store // the objects without mutation
	net      *network
	model    *model
	load     *workload
	streams  *streams // nil unless Options.Streams
	scenario scenario // nil unless Options.Workload
	rec      *recording
	timing   *timing

	instances []*instance
	born      int
	clients   *instance
	ops       []*op
	opCount   int

	style   style
	step    int
	faults  int
	began   time.Time
	healed  atomic.Bool
	history []string
	result  *Result
}

// Run makes one run. It must be called within a bubble of testing/synctest.
func Run(opts Options) *Result {
	if opts.Steps == 0 {
		opts.Steps = defaultSteps
	}
	w := &world{
		opts: opts, rng: rand.New(rand.NewPCG(opts.Seed, 1)), // #nosec G404 -- must be repeatable, not secret
		token: &runToken{}, began: time.Now(), timing: newTiming(&opts),
		result: &Result{Counts: make(map[string]int), Known: make(map[string]int), Took: make(map[string][]time.Duration)},
	}
	w.result.Times = w.timing.kind()
	w.say("seed %d, %s", opts.Seed, w.timing.text)
	w.ids = newIDSource(opts.Seed, w.token)
	w.ids.name(scheduler)
	w.net = &network{world: w, counts: make(map[string]int)}
	w.model = newModel(w)
	w.truth = memmeta.New(w.model)
	bodies := memblob.New(w.model, time.Now, memblob.Options{IDs: w.ids.ids()})
	w.bodies, w.objects = bodies, &watchedObjects{bodies, w.model}
	w.records = &watched{Store: w.truth, model: w.model}
	if m := opts.Mutation; m != nil {
		if m.Records != nil {
			w.records = m.Records(w.records, rand.New(rand.NewPCG(opts.Seed, 2))) // #nosec G404 -- repeatable
		}
		if m.Objects != nil {
			w.objects = m.Objects(w.objects, rand.New(rand.NewPCG(opts.Seed, 2))) // #nosec G404 -- repeatable
		}
	}
	w.drawStyle()
	w.rec = newRecording(w)
	w.clients = w.newInstance()
	for range 1 + w.rng.IntN(3) {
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
	if w.rec.on() {
		w.result.Recorded = w.rec.rec.History()
	}
	if w.ids.unowned > 0 {
		w.result.Counts["random draws of nobody"] = w.ids.unowned
	}
	return w.result
}

func (w *world) newInstance() *instance {
	i := &instance{number: w.born, running: make(chan struct{})}
	close(i.running)
	w.born++
	if w.style.skew && i.number > 0 {
		i.skew = (time.Duration(w.rng.Int64N(int64(tolerance))) - maxSkew).Round(time.Millisecond)
	}
	skew, shared := i.skew, w.opts.Streams || w.opts.Workload != ""
	if m := w.opts.Mutation; m != nil && i.number > 0 {
		skew, shared = skew+m.ClockAhead, shared && !m.Unshared
	}
	i.system = system.New(system.Deps{
		Meta: &metaNet{w.net, i}, Blob: &blobNet{w.net, i}, Presigner: &blobNet{w.net, i},
		IDs: w.ids.ids(), Clock: w.clock(skew), Producers: w.style.producers, KeepSealed: w.keepSealed(),
		MaxCursorBytes: w.style.cursorBytes, Shared: shared, PayloadTTL: true, Triggers: w.triggerHooks(i),
	})
	i.system.Compact = w.compactor(i, w.clock(skew))
	return i
}

// run takes the steps, then heals and drains.
func (w *world) run() {
	for w.step = 1; w.step <= w.opts.Steps; w.step++ {
		w.settle()
		if w.result.Finding != nil {
			return
		}
		w.move()
		if w.step%500 == 0 {
			w.model.audit()
		}
	}
	w.settle()
	if w.result.Finding == nil {
		w.drain()
	}
	if w.result.Finding == nil {
		w.model.audit()
	}
}

// settle waits until no goroutine runs, and handles the ops that ended.
func (w *world) settle() {
	for synctest.Wait(); w.token.grantNext(); {
		synctest.Wait()
	}
	// In order of the ops' numbers, whichever ended first.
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
}

func (w *world) say(format string, args ...any) {
	at := time.Since(w.began).Round(time.Millisecond)
	w.history = append(w.history, fmt.Sprintf("%5d %10s  ", w.step, at)+fmt.Sprintf(format, args...))
}

func (w *world) find(rule, format string, args ...any) {
	f := &Finding{Step: w.step, Rule: rule, Text: fmt.Sprintf(format, args...)}
	if w.opts.IgnoreModel || slices.Contains(w.opts.KnownIssues, rule) {
		w.result.Known[rule]++
		w.say("known: %s: %s", rule, f.Text)
		return
	}
	w.say("FINDING: %s: %s", rule, f.Text)
	if w.result.Finding == nil {
		w.result.Finding = f
	}
}

func (w *world) count(what string) { w.result.Counts[what]++ }

// move makes one decision.
func (w *world) move() {
	switch {
	case w.rng.IntN(10_000) < w.style.processFaults:
		w.disturbProcess()
	case w.rng.IntN(100) < w.style.lateRequests && w.deliverLate():
	case len(w.ops) < w.style.maxOps && (len(w.ops) == 0 || w.rng.IntN(4) == 0):
		w.load.begin()
	case w.rng.IntN(100) < w.style.serveChance && w.serveOne():
	default:
		w.pass()
	}
}

// pass advances the time: mostly by milliseconds, sometimes by minutes or more.
func (w *world) pass() {
	d := time.Duration(1+w.rng.IntN(20)) * time.Millisecond
	switch n := w.rng.IntN(1000); {
	case w.style.veryLongPauses && n >= 990:
		d = time.Duration(10+w.rng.IntN(60)) * time.Minute
		w.count("very long leaps of time")
	case n < w.style.longPauses:
		d = time.Duration(5+w.rng.IntN(240)) * time.Second
		w.count("long leaps of time")
	case n < 60:
		d = time.Duration(w.rng.IntN(3000)) * time.Millisecond
	}
	defer w.expire()
	if w.timing.published() {
		w.carryOn(d)
		return
	}
	time.Sleep(d)
}

// requests are those that the scheduler may deal with, in an order that does not depend on who came
// first.
func (w *world) requests() []*request {
	w.net.mu.Lock()
	defer w.net.mu.Unlock()
	var out []*request
	for _, r := range w.net.parked {
		if !r.inst.frozen || r.stage == sent {
			out = append(out, r)
		}
	}
	slices.SortFunc(out, (*request).less)
	return out
}

func (w *world) deliverLate() bool {
	w.net.mu.Lock()
	if len(w.net.late) == 0 {
		w.net.mu.Unlock()
		return false
	}
	slices.SortFunc(w.net.late, (*request).less)
	i := w.rng.IntN(len(w.net.late))
	r := w.net.late[i]
	w.net.late = slices.Delete(w.net.late, i, i+1)
	w.net.mu.Unlock()
	if w.rng.IntN(8) == 0 || time.Since(r.since) > maxTravel {
		w.say("%s is lost on its way", r)
		return true
	}
	_, err := r.do(true)
	w.count("stray requests")
	w.say("%s arrives late, sent %s ago: %s", r, time.Since(r.since).Round(time.Millisecond), outcome(err))
	return true
}

func outcome(err error) string {
	if err == nil {
		return "done"
	}
	if r, ok := meta.AsConditionFailed(err); ok {
		return "refused: " + r.Reason.String()
	}
	return queue.KindOf(err).String()
}

// disturbProcess lets something happen to a process.
func (w *world) disturbProcess() {
	i := w.instances[w.rng.IntN(len(w.instances))]
	switch {
	case i.frozen:
		w.resume(i)
	case w.rng.IntN(2) == 0 && !w.off("freeze"):
		i.mu.Lock()
		i.frozen, i.running = true, make(chan struct{})
		i.mu.Unlock()
		w.count("freezes")
		w.say("i%d freezes", i.number)
	case !w.off("kill"):
		w.kill(i)
		next := w.newInstance()
		w.instances[slices.Index(w.instances, i)] = next
		w.say("i%d starts, clock %s off", next.number, next.skew)
	}
}

func (w *world) resume(i *instance) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.frozen {
		i.frozen = false
		close(i.running)
		w.say("i%d goes on", i.number)
	}
}

// kill ends a process. What it has sent may still arrive.
func (w *world) kill(i *instance) {
	w.count("kills")
	w.say("i%d dies", i.number)
	w.net.mu.Lock()
	i.dead = true
	parked := slices.Clone(w.net.parked)
	w.net.mu.Unlock()
	slices.SortFunc(parked, (*request).less)
	for _, o := range w.ops {
		if o.inst == i {
			o.killed = true
		}
	}
	for _, r := range parked {
		if r.inst != i {
			continue
		}
		w.net.answer(r, nil, refusal(r, queue.KindCanceled))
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

// close ends every goroutine of the run.
func (w *world) close() {
	w.net.mu.Lock()
	w.net.closed = true
	parked := slices.Clone(w.net.parked)
	w.net.mu.Unlock()
	w.token.release()
	for _, r := range parked {
		w.net.answer(r, nil, refusal(r, queue.KindCanceled))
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
