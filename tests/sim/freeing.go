package sim

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/repacktest"
)

const (
	freeingWorkload = "freeing"

	jobQueueName, jobQueueDead = "q", "q" + wire.DeadLettersSuffix
	jobWorkers                 = "workers"
	// postponedKey is the key of the jobs that never end.
	postponedKey = "postponed"
	keepFinished = 5 * time.Minute
	largeJob     = 256 << 10
)

// freeing is the workload in which a job queue frees finished jobs behind postponed ones, and its dead letters after retries and discards.
type freeing struct {
	*workload
	freeingModel
	// subs has the workers first. The subscription for redrives is not among them.
	subs []scope
}

func newFreeing(w *world) scenario {
	f := &freeing{workload: &workload{w: w}, freeingModel: newFreeingModel(), subs: []scope{{jobQueueName, jobWorkers}}}
	f.topics = []*topicSpec{{name: jobQueueName}, {name: jobQueueDead}}
	for _, other := range []scope{{jobQueueName, "audit"}, {jobQueueDead, "alerts"}} {
		if w.rng.IntN(2) == 0 {
			f.subs = append(f.subs, other)
		}
	}
	w.profile.veryLongPauses = true
	for _, a := range []struct {
		name   string
		weight int
		begin  func() bool
	}{
		{"produce", 14, f.submit},
		{"claim", 24, func() bool {
			return f.work(f.subs[0], pick(f.workload, []int{consumerAcks, consumerVanishes, workerFails, workerFails}), new(int))
		}},
		{"settle", 12, func() bool { return f.work(pick(f.workload, f.subs), consumerAcks, new(int)) }},
		{"ack-dead-letter", 2, func() bool { return f.work(scope{jobQueueDead, "redrive"}, consumerAcks, new(int)) }},
		{"cancel", 4, f.cancel},
		{"retry", 5, f.retry},
		{"start-redrive", 5, f.startRedrive},
		{"redrive", 4, f.runRedrives},
		{"seek", 1, f.replay},
		{"split", 1, f.split},
		{"visit", 5, f.visit},
		{"compact", 14, f.compact},
	} {
		if !w.disabled(a.name) {
			f.actions, f.weights = append(f.actions, action{begin: func(*workload) bool { return a.begin() }}), append(f.weights, a.weight)
		}
	}
	w.load, w.instances = f.workload, append(w.instances, w.newInstance())
	return f
}

func (f *freeing) next() {
	w := f.w
	if w.opCount > 0 {
		f.draw()
		return
	}
	for _, i := range w.instances {
		w.resume(i)
	}
	w.healed.Store(true)
	defer w.healed.Store(false)
	config := wire.JobQueueConfig{
		Topic:        wire.TopicConfig{Retention: &wire.Retention{Consumed: new(keepFinished.Seconds())}},
		Subscription: wire.SubscriptionConfig{VisibilityTimeout: new(5.0), MaxInFlightPerKey: new(3 * w.rng.IntN(2))},
	}
	f.await(f.call("create-job-queue", func(ctx context.Context, s *system.System) error {
		_, _, err := s.JobQueues.Create(ctx, jobQueueName, jobqueue.Request{JobQueueConfig: config})
		return err
	}, nil))
	for _, of := range append([]scope{{jobQueueDead, "redrive"}}, f.subs[1:]...) {
		f.await(f.createSub(&subSpec{topic: &topicSpec{name: of.topic}, name: of.sub, config: topics.SubscriptionConfig{VisibilityTimeout: 5 * time.Second}}))
	}
	f.await(f.send(postponedKey))
}

func (f *freeing) submit() bool {
	keys := make([]string, 1+f.w.rng.IntN(2)*f.w.rng.IntN(5))
	for i := range keys {
		keys[i] = pick(f.workload, []string{postponedKey, "a", "a", "a", "b", "b", "b", "c", "c", "c"})
	}
	return f.send(keys...)
}

func (f *freeing) send(keys ...string) bool {
	req := produce.Request{Topic: jobQueueName}
	for i, key := range keys {
		padding := strings.Repeat("x", pick(f.workload, []int{0, 0, 1000, 1000, 9000, 9000, largeJob}))
		req.Messages = append(req.Messages, produce.Message{Key: []byte(key), Body: fmt.Appendf(nil, "m%d.%d|%s", f.w.opCount, i, padding)})
	}
	return f.call("produce "+req.Topic, func(ctx context.Context, s *system.System) error {
		_, err := s.Produce.Produce(ctx, req)
		return err
	}, nil)
}

// workerFails is what a worker can do with its jobs besides consumerAcks and consumerVanishes.
const workerFails = consumerVanishes + 1

// work claims messages and handles them according to how, except that the workers postpone the jobs of postponedKey. It sets count to
// the number of messages.
func (f *freeing) work(of scope, how int, count *int) bool {
	req := consume.ClaimRequest{Topic: of.topic, Subscription: of.sub, MaxMessages: 1 + f.w.rng.IntN(8)}
	var got consume.Claimed
	return f.call(fmt.Sprint("claim ", of, " ", how), func(ctx context.Context, s *system.System) (err error) {
		got, err = s.Consume.Claim(ctx, req)
		return err
	}, func(o *op) {
		if !o.ok() {
			return
		}
		var postponed, others []queue.Receipt
		for _, d := range got.Deliveries {
			for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
				receipt := queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1}
				if of.sub == jobWorkers && f.jobAt(d.Segment, off).key == postponedKey {
					postponed = append(postponed, receipt)
				} else {
					others = append(others, receipt)
				}
			}
		}
		*count = len(postponed) + len(others)
		f.release(of, postponed, consume.ReleaseOptions{Delay: queue.MaxReleaseDelay, HasDelay: true, Uncounted: true})
		switch how {
		case consumerVanishes:
		case workerFails:
			f.release(of, others, consume.ReleaseOptions{DeadLetter: true})
		default:
			f.acknowledge(of, others)
		}
	})
}

func (f *freeing) release(of scope, receipts []queue.Receipt, options consume.ReleaseOptions) {
	if len(receipts) == 0 {
		return
	}
	f.call(fmt.Sprint("release ", of, " ", receipts), func(ctx context.Context, s *system.System) error {
		_, err := s.Consume.Release(ctx, of.topic, of.sub, receipts, options)
		return err
	}, nil)
}

func (f *freeing) acknowledge(of scope, receipts []queue.Receipt) {
	if len(receipts) == 0 {
		return
	}
	for _, r := range receipts {
		f.jobAt(r.Segment, r.Lo).acking[of.sub]++
	}
	f.call(fmt.Sprint("ack ", of, " ", receipts), func(ctx context.Context, s *system.System) error {
		_, err := s.Consume.Ack(ctx, of.topic, of.sub, receipts)
		return err
	}, func(o *op) {
		for _, r := range receipts {
			if job := f.jobAt(r.Segment, r.Lo); o.ok() { // any other may take effect at any later time
				job.acking[of.sub]--
				job.finished[of.sub] = true
			}
		}
	})
}

// drawJob returns a recent message of a topic, or nil.
func (f *freeing) drawJob(topic string) *storedJob {
	const recent = 12
	all := f.jobsOf(topic)
	if len(all) == 0 {
		return nil
	}
	return pick(f.workload, all[max(0, len(all)-recent):])
}

func (f *freeing) cancel() bool {
	job := f.drawJob(jobQueueName)
	if job == nil || job.key == postponedKey {
		return false
	}
	f.cancelled[job.uid] = true
	return f.call("cancel "+job.id.String(), func(ctx context.Context, s *system.System) error {
		_, err := s.JobQueues.Cancel(ctx, jobQueueName, job.id.String())
		return err
	}, nil)
}

func (f *freeing) retry() bool {
	letter := f.drawJob(jobQueueDead)
	return letter != nil && f.call("retry "+letter.source, func(ctx context.Context, s *system.System) error {
		_, _, err := s.Redrive.RetryJob(ctx, jobQueueName, letter.source)
		return err
	}, nil)
}

// startRedrive redrives the dead letters of a key, or discards one.
func (f *freeing) startRedrive() bool {
	letter := f.drawJob(jobQueueDead)
	if letter == nil {
		return false
	}
	config := record.RedriveConfig{Subscription: "redrive", Filter: record.RedriveFilter{Key: []byte(letter.key)}}
	if f.w.rng.IntN(2) == 0 {
		config.Discard, config.Filter, letter.mayBeDiscarded = true, record.RedriveFilter{IDs: []string{letter.id.String()}}, true
	}
	return f.call(fmt.Sprint("start-redrive ", letter.id, " ", config.Discard), func(ctx context.Context, s *system.System) error {
		_, _, err := s.Redrive.Start(ctx, jobQueueDead, config)
		return err
	}, nil)
}

func (f *freeing) runRedrives() bool {
	return f.call("redrive", func(ctx context.Context, s *system.System) error { return s.Redrive.Run(ctx) }, nil)
}

func (f *freeing) replay() bool {
	of := pick(f.workload, f.subs)
	return f.seekTo(&subSpec{topic: &topicSpec{name: of.topic}, name: of.sub}, topics.Start{Kind: topics.StartEarliest})
}

// visit does the leader's part, which brings retention passes forward.
func (f *freeing) visit() bool {
	return f.call("visit", func(ctx context.Context, s *system.System) error {
		return repacktest.RepackAll(ctx, s.Topics, s.Compact)
	}, nil)
}

// drain finishes all jobs but the postponed ones, and gives the compactor a few hours to free them.
func (f *freeing) drain() {
	w := f.w
	if w.opCount == 0 {
		return
	}
	age := func() {
		f.isDrained = true
		time.Sleep(2 * 24 * time.Hour) // a deleted topic keeps its retention work record until that is due
	}
	for _, step := range []func(){f.finishAll, f.awaitFreeing, f.checkFreed, f.checkReadable, w.fsck, age, w.checkGarbageCollection, w.fsck} {
		if w.result.Finding == nil {
			step()
		}
	}
}

func (f *freeing) finishAll() {
	f.await(f.runRedrives())
	for _, of := range f.subs {
		for empty := 0; empty < 3 && f.w.result.Finding == nil; {
			count := 0
			f.await(f.work(of, consumerAcks, &count))
			if count > 0 {
				empty = 0
				continue
			}
			empty++
			time.Sleep(time.Minute) // the longest backoff
		}
	}
}

func (f *freeing) awaitFreeing() {
	const interval, freeingTime = 20 * time.Minute, 4 * time.Hour
	for i := 0; i < int(freeingTime/interval) && f.w.result.Finding == nil; i++ {
		f.await(f.visit())
		time.Sleep(interval)
		f.w.compactAll()
	}
}
