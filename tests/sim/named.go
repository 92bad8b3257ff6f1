package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	namedWorkload = "named"
	jobsTopic     = "jobs"
	maxJobDelay   = 2 * time.Hour
	// shortWindow lets several sends of one name wait at the same time.
	shortWindow = time.Second
)

// namedJobs is the workload in which clients send, replace, edit and cancel the delayed messages of a few names, while
// promotions run.
type namedJobs struct {
	*workload
	namedModel
	// unanswered has the jobs whose requests failed, and may be retried.
	unanswered []*job
}

func newNamedJobs(w *world) scenario {
	n := &namedJobs{workload: &workload{w: w}, namedModel: newNamedModel()}
	n.window = []time.Duration{0, topics.MaxDedupWindow, shortWindow}[w.opts.Seed%3]
	n.topics = []*topicSpec{{name: jobsTopic, config: topics.Config{
		MinSegments: 1 + w.rng.IntN(2), Delays: record.DelaysAllowed, MaxDelay: maxJobDelay, DedupWindow: n.window,
	}}}
	for i := range 1 + w.rng.IntN(3) {
		n.names = append(n.names, &jobName{text: fmt.Sprintf("n%d", i)})
	}
	for _, a := range []action{
		{name: "replace", weight: 20, begin: func(*workload) bool { return n.submit(n.newJob(pick(n.workload, n.names), true), nil) }},
		{name: "produce", weight: 25, begin: func(*workload) bool { return n.window > 0 && n.submit(n.newJob(pick(n.workload, n.names), false), nil) }},
		{name: "retry", weight: 15, begin: func(*workload) bool { return n.retry() }},
		{name: "freeze", weight: 30, begin: func(*workload) bool { return n.overtakeSend() }},
		{name: "cancel-named", weight: 12, begin: func(*workload) bool { return n.cancelByName() }},
		{name: "get-named", weight: 6, begin: func(*workload) bool { return n.get() }},
		{name: "cancel", weight: 5, begin: func(*workload) bool { return n.cancelByID() }},
		{name: "edit", weight: 8, begin: func(*workload) bool { return n.editDelay() }},
		{name: "promote", weight: 20, begin: (*workload).promote},
		{name: "sweep", weight: 2, begin: (*workload).sweep},
		{name: "split", weight: 1, begin: (*workload).split},
		{name: "compact", weight: 2, begin: (*workload).compact},
	} {
		if !w.disabled(a.name) {
			n.actions, n.weights = append(n.actions, a), append(n.weights, a.weight)
		}
	}
	w.load, w.instances = n.workload, append(w.instances, w.newInstance())
	return n
}

func (n *namedJobs) next() {
	if n.topicID(jobsTopic) == "" {
		n.createTopic(n.topics[0])
		return
	}
	n.draw()
}

// drawDelay returns a delay that mostly ends while the requests about its job are under way.
func (n *namedJobs) drawDelay() time.Duration {
	limit := pick(n.workload, []time.Duration{100 * time.Millisecond, time.Second, 20 * time.Second, maxJobDelay})
	return time.Duration(1+n.w.rng.Int64N(limit.Milliseconds())) * time.Millisecond
}

func (n *namedJobs) newJob(name *jobName, replaces bool) *job {
	rng := n.w.rng
	j := &job{uid: fmt.Sprintf("j%d", len(n.jobs)), namedRequest: n.newRequest(name), replaces: replaces}
	j.message = produce.Message{
		Body:  fmt.Appendf(nil, "%s|%s", j.uid, strings.Repeat("x", 9000*(rng.IntN(10)/9))),
		Key:   fmt.Appendf(nil, "k%d", rng.IntN(4)),
		Delay: n.drawDelay(), HasDelay: true, DedupID: j.name.text,
	}
	if replaces && rng.IntN(8) == 0 {
		j.message.Delay = 0
	}
	switch kind := rng.IntN(4); {
	case kind == 0, !replaces && n.window == shortWindow: // a later send and a cancellation could make the name forget the request
	case kind <= 2 && !replaces:
		j.idempotency = produce.Idempotency{ProducerID: j.uid, Sequence: 1}
	default:
		j.idempotency = produce.Idempotency{IdempotencyKey: j.uid, BodyHash: j.uid}
	}
	n.jobs[j.uid] = j
	return j
}

// start begins an op that belongs to r.
func (n *namedJobs) start(r *namedRequest, what string, do clientCall, then func(*op)) bool {
	n.call(what, do, then)
	n.requests[opLabel(n.w.opCount)] = r
	return true
}

// submit makes an attempt to replace a name's message by a job, or to send the job. then, unless nil, runs after it.
func (n *namedJobs) submit(j *job, then func()) bool {
	var result named.Result
	what, do := "replace", func(ctx context.Context, s *system.System) (err error) {
		result, err = s.Named.Replace(ctx, jobsTopic, j.message, j.idempotency.IdempotencyKey)
		return err
	}
	if !j.replaces {
		what, do = "produce", func(ctx context.Context, s *system.System) error {
			sent, err := s.Produce.Produce(ctx, produce.Request{Topic: jobsTopic, Messages: []produce.Message{j.message}, Idempotency: j.idempotency})
			if err != nil {
				return err
			}
			result.Run = sent.Runs[0]
			return result.Err
		}
	}
	j.removes = j.replaces
	return n.start(&j.namedRequest, fmt.Sprintf("%s %s as %s in %s", what, j.uid, j.name.text, j.message.Delay), do, func(o *op) {
		if then != nil {
			then()
		}
		if o.ok() {
			n.checkResult(j, &result)
		}
		// A response may also be lost on its way to the client. Few sends are stored, so those are repeated until they are removed.
		lost := n.w.rng.IntN(3) == 0 || !j.replaces && j.scheduled > 0 && j.removedAt == 0
		if j.idempotency != (produce.Idempotency{}) && (!o.ok() || lost) {
			n.unanswered = append(n.unanswered, j)
		}
	})
}

// overtakeSend freezes a process that is reserving a name, until another one has replaced that name's message.
func (n *namedJobs) overtakeSend() bool {
	w := n.w
	for _, r := range w.requests() {
		i := slices.IndexFunc(n.names, func(name *jobName) bool { return r.key == n.dedupKey(name).String() })
		other := n.instance()
		if i < 0 || !r.write || r.inst.frozen || other == r.inst || other.frozen {
			continue
		}
		w.freeze(r.inst)
		n.pinned = other
		n.submit(n.newJob(n.names[i], true), func() { w.resume(r.inst) })
		n.pinned = nil
		return true
	}
	return false
}

func (n *namedJobs) retry() bool {
	n.unanswered = slices.DeleteFunc(n.unanswered, func(j *job) bool { return !j.isRemembered() })
	if len(n.unanswered) == 0 {
		return false
	}
	i := slices.IndexFunc(n.unanswered, func(j *job) bool { return j.removedAt > 0 })
	if i >= 0 {
		n.w.count("retries of removed jobs")
	} else {
		i = n.w.rng.IntN(len(n.unanswered))
	}
	j := n.unanswered[i]
	n.unanswered = slices.Delete(n.unanswered, i, i+1)
	return n.submit(j, nil)
}

func (n *namedJobs) cancelByName() bool {
	r := new(n.newRequest(pick(n.workload, n.names)))
	r.removes = true
	return n.start(r, "cancel-named "+r.name.text, func(ctx context.Context, s *system.System) error {
		return s.Named.Cancel(ctx, jobsTopic, r.name.text, nil, "")
	}, func(o *op) { n.checkCancellation(r, o) })
}

func (n *namedJobs) get() bool {
	r := new(n.newRequest(pick(n.workload, n.names)))
	return n.start(r, "get-named "+r.name.text, func(ctx context.Context, s *system.System) error {
		_, err := s.Named.Get(ctx, jobsTopic, r.name.text, nil, nil)
		return err
	}, func(o *op) { n.checkNotWaiting(r, o) })
}

// pickWaiting returns a job that is in the delayed index, or nil.
func (n *namedJobs) pickWaiting() *job {
	if name := pick(n.workload, n.names); len(name.waiting) > 0 {
		return pick(n.workload, name.waiting)
	}
	return nil
}

func (n *namedJobs) cancelByID() bool {
	j := n.pickWaiting()
	if j == nil {
		return false
	}
	r, id := new(n.newRequest(j.name)), j.id
	r.target = j
	return n.start(r, "cancel "+j.uid, func(ctx context.Context, s *system.System) error { return s.Delay.Cancel(ctx, jobsTopic, id, "") }, func(o *op) {
		if o.ok() && j.removedAt == 0 {
			n.w.violation(ruleNamedRemoved, "%s has cancelled %s, which was not removed", o.label, j.uid)
		}
	})
}

func (n *namedJobs) editDelay() bool {
	j := n.pickWaiting()
	if j == nil {
		return false
	}
	id, edit := j.id, delay.Edit{Delay: new(n.drawDelay())}
	return n.call(fmt.Sprintf("edit %s to %s", j.uid, *edit.Delay), func(ctx context.Context, s *system.System) error {
		_, err := s.Delay.Edit(ctx, jobsTopic, id, edit)
		return err
	}, nil)
}

// drain checks that every job that was not removed is delivered, and that the removed ones leave nothing behind.
func (n *namedJobs) drain() {
	w := n.w
	time.Sleep(maxJobDelay + queue.ClockSlack)
	n.await(n.promote())
	for _, name := range n.names {
		if len(name.waiting) > 0 {
			w.violation(ruleNamedLost, "%s is never delivered", name.waiting[0].uid)
		}
	}
	for _, step := range []func(){w.fsck, w.checkGarbageCollection, w.fsck} {
		if w.result.Finding == nil {
			step()
		}
	}
}
