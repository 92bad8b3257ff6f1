package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const jobsWorkload = "jobs"

// jobs is the triggers workload in the asynchronous mode. The target only queues an event for each job. Handlers start the jobs, and
// then settle them as the queue workload's consumers do.
type jobs struct {
	*triggers
	jobModel
	// queued holds the events that no handler has received yet, and the starts that are to be repeated.
	queued []*jobHandler
	tokens int
	// withoutTicks is set once the faults have stopped. From then on, a settlement must start the next job.
	withoutTicks bool
	// lateClock is the process for the mutation startIgnoresExpiry, or nil.
	lateClock *instance
}

// jobHandler is one delivery of a job's event.
type jobHandler struct {
	sub     *subSpec
	receipt queue.Receipt
	// token is chosen for the first attempt to start the job. claim is where the model has seen an attempt move the message.
	token string
	claim queue.ClaimID
}

func newJobs(w *world) scenario {
	j := &jobs{jobModel: newJobModel()}
	j.triggers, _ = newTriggers(w).(*triggers)
	for _, s := range j.specs {
		switch w.rng.IntN(4) {
		case 0:
			s.config.Ordering = record.OrderingKey
		case 1:
			s.config.MaxInFlightPerKey, s.config.Fair = 1+w.rng.IntN(3), w.rng.IntN(2) == 0
		}
	}
	w.jobs = j
	return j
}

// drawJobsProfile lets most clocks agree, which the check of the concurrency needs, and lets most jobs end before their claims.
func (w *world) drawJobsProfile(s *profile) {
	s.skew, s.veryLongPauses = s.skew && w.rng.IntN(3) == 0, false
	s.serveChance, s.bursts = max(s.serveChance, 85), false
	s.processFaults /= 3 // a frozen process keeps its ops for long
}

// makeAsync turns a config of the triggers workload into an asynchronous one. n varies with the subscription.
func (j *jobs) makeAsync(c *trigger.Config, n uint64) {
	c.Mode, c.BatchSize, c.BatchWindow = queue.TriggerAsync, 1, 0
	c.JobTimeout = []time.Duration{queue.MinJobTimeout, 30 * time.Second, 2 * time.Minute}[n%3]
	if j.withoutTicks {
		c.JobTimeout = queue.MaxJobTimeout // so that no expiry makes up for a missed settlement
	}
}

// next prefers handlers and dispatchers. A job takes some dozens of steps, so other ops would leave few jobs to meet the faults.
func (j *jobs) next() {
	const enoughWaiting = 10
	switch n := j.w.rng.IntN(100); {
	case j.begun == 0:
		j.begun = len(j.specs)
		j.w.healed.Store(true)
		j.addAll()
		j.w.healed.Store(false)
	case n < 50 && j.deliverEvent():
	case n < 70 && j.settleRandom():
	case n < 85 && j.dispatch():
	case n == 99 && j.w.rng.IntN(8) == 0:
		j.truncate()
	case n >= 90 || n < 40 && j.unfinished() < enoughWaiting:
		j.triggers.next()
	default:
		j.w.serveOne()
	}
}

// addAll creates or updates all triggers.
func (j *jobs) addAll() {
	for _, s := range j.specs {
		j.add(s)
		j.w.runUntilIdle()
	}
}

// unfinished counts the unfinished messages of the first topic's subscriptions.
func (j *jobs) unfinished() (n int) {
	name := j.topics[0].name
	for _, sub := range j.subs(name) {
		n += j.w.countUnfinished(name, sub)
	}
	return n
}

// accept queues the event of a job, or refuses the call. It runs in the scheduler.
func (j *jobs) accept(b trigger.Batch, concurrency int) trigger.Result {
	w := j.w
	if !w.healed.Load() && w.rng.IntN(20) == 0 {
		w.count("jobs refused")
		return trigger.Result{Err: errors.New("too many requests"), Throttled: true}
	}
	j.checkAccepted(b, concurrency)
	j.queued = append(j.queued, &jobHandler{sub: j.spec(b.Topic, b.Subscription), receipt: b.Messages[0].Receipt})
	return trigger.Result{}
}

// deliverEvent picks a queued event, and drops it, or delivers it once or twice. It returns false if there is none. An event is late if
// it is not picked for long.
func (j *jobs) deliverEvent() bool {
	if len(j.queued) == 0 {
		return false
	}
	w := j.w
	i, draw := w.rng.IntN(len(j.queued)), w.rng.IntN(12)
	h := j.queued[i]
	j.queued = slices.Delete(j.queued, i, i+1)
	switch {
	case draw == 0 && !w.healed.Load():
		w.count("jobs dropped")
		w.logf("the event of claim %s is dropped", h.receipt.Claim)
		return false
	case draw == 1 && !w.healed.Load(): // a target need not start its jobs
		j.claimed = append(j.claimed, &heldClaim{sub: h.sub, receipts: []queue.Receipt{h.receipt}})
		return false
	case draw > 8:
		w.count("jobs duplicated")
		j.queued = append(j.queued, &jobHandler{sub: h.sub, receipt: h.receipt})
	}
	j.start(h)
	return true
}

// start attempts to start a job, and leaves it to settleRandom. After an error, it queues another attempt with the same token.
func (j *jobs) start(h *jobHandler) {
	w, inst := j.w, j.instance()
	if h.token == "" {
		j.tokens++
		h.token = fmt.Sprint("token", j.tokens)
	}
	req := consume.StartRequest{
		Topic: h.sub.topic.name, Subscription: h.sub.name, Receipts: []queue.Receipt{h.receipt}, Token: h.token,
		Visibility: j.config(h.sub).JobTimeout, References: w.rng.IntN(4) == 0,
	}
	inst = j.mutateStart(inst, &req)
	attempt := &startAttempt{handler: h, began: inst.now(), repeats: h.claim != queue.ClaimID{}}
	var got []consume.Renewed
	what := fmt.Sprintf("start %s/%s: claim %s with %s", req.Topic, req.Subscription, h.receipt.Claim, h.token)
	w.begin(inst, what, func(ctx context.Context) (err error) {
		if got, err = inst.system.Consume.Start(ctx, req); err == nil {
			err = got[0].Err
		}
		return err
	}, func(o *op) {
		switch {
		case o.ok():
			j.checkStarted(o, attempt, got[0].Receipt)
			j.claimed = append(j.claimed, &heldClaim{sub: h.sub, receipts: []queue.Receipt{got[0].Receipt}})
		case !o.killed && queue.CodeOf(o.err) == queue.CodeClaimLost:
			j.checkNotStarted(o, attempt)
		default:
			j.queued = append(j.queued, h)
		}
	})
	j.attempts[w.ops[len(w.ops)-1].label] = attempt
}

// finish settles a running job in a way that frees its room at once. It returns false if none is running.
func (j *jobs) finish() bool {
	if len(j.claimed) == 0 {
		return false
	}
	i := j.w.rng.IntN(len(j.claimed))
	h := j.claimed[i]
	j.claimed = slices.Delete(j.claimed, i, i+1)
	switch n := j.w.rng.IntN(8); {
	case n == 0:
		j.releaseWith(h, consume.ReleaseOptions{HasDelay: true})
	case n == 1 && h.sub.config.DeadLetterTopic != "":
		j.releaseWith(h, consume.ReleaseOptions{DeadLetter: true})
	default:
		j.ack(h)
	}
	return true
}

// truncate drops all messages of the first topic.
func (j *jobs) truncate() bool {
	name := j.topics[0].name
	return j.call("truncate "+name, func(ctx context.Context, s *system.System) error {
		_, err := s.Topics.Truncate(ctx, name, topics.Start{Kind: topics.StartLatest})
		return err
	}, nil)
}

// runJobs runs the scheduler until all events are delivered and all ops have ended. Meanwhile it settles up to the given number of jobs:
// at random steps, and just as a dispatcher is releasing its lease.
func (j *jobs) runJobs(settles int) {
	w := j.w
	for w.quiesce(); w.result.Finding == nil; w.quiesce() {
		w.step++
		maySettle := settles > 0 && len(j.claimed) > 0
		switch {
		case w.stalled():
			w.violation("end", "dispatchers do not terminate")
		case j.dispatch(), j.deliverEvent():
		case maySettle && slices.ContainsFunc(w.requests(), func(r *request) bool { return r.releasesLease && r.stage == sent }):
			settles--
			w.count("releases of a lease overtaken")
			j.overtake(j.finish)
		case maySettle && (len(w.ops) == 0 || w.rng.IntN(40) == 0):
			settles--
			j.finish()
		case len(w.ops) == 0:
			return
		case !w.serveOne():
			time.Sleep(250 * time.Millisecond)
		}
	}
}

// heal begins to give the triggers their long job timeout. No handler runs before the drain, so a dispatcher would otherwise spend all
// its time on jobs that expire.
func (j *jobs) heal() {
	j.withoutTicks = true
	for _, s := range j.specs {
		j.add(s)
	}
}

// drain checks that ticks recover from all faults, and that no tick is needed when there are no faults.
func (j *jobs) drain() {
	w := j.w
	j.addAll()
	j.events = nil
	for minute := 0; minute == 0 || minute < 15 && j.waiting() != ""; minute++ {
		j.tick()
		j.runJobs(math.MaxInt)
		time.Sleep(time.Minute)
	}
	if name := j.waiting(); name != "" {
		w.violation("tick", "messages of %s still wait after 15 ticks", name)
	}
	j.drainWithoutTicks()
	w.checkNoneLost()
	w.fsck()
}

// drainWithoutTicks produces backlogs, and settles their jobs a few at a time. Whenever all processes are idle, no job may be waiting
// for room that is free.
func (j *jobs) drainWithoutTicks() {
	w := j.w
	j.countsAllClaims = true
	for round := 0; round < 3 && w.result.Finding == nil; round++ {
		if round == 0 {
			j.slowUntil = time.Now().Add(20 * time.Second)
		}
		j.produce()
		j.runJobs(0)
		if round == 2 && len(j.claimed) > 0 {
			j.await(j.truncate()) // the running jobs hold their room until their handlers settle them
		}
		j.produce() // the trigger may be saturated by now
		j.runJobs(0)
		w.promoteAll()
		for settles := 0; w.result.Finding == nil && (settles == 0 || len(j.claimed) > 0); settles = 1 + w.rng.IntN(3) {
			j.runJobs(settles)
			j.checkNoneWaits()
		}
		if name := j.waiting(); name != "" {
			w.violation(ruleAsleep, "no job runs, but messages of %s are waiting", name)
		}
	}
}
