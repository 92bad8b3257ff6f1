package trigger_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const startsTimeout = 10 * time.Minute

func withDeliveries(concurrency, deliveries int) setup {
	s := setup{trigger: asyncTrigger(concurrency), sub: topics.SubscriptionConfig{MaxDeliveries: deliveries, DeadLetterTopic: "dead"}}
	s.trigger.JobTimeout = startsTimeout
	return s
}

// queuingTarget accepts every job, and runs as many as it has slots, in the order of their arrival.
type queuingTarget struct {
	*jobTarget
	work time.Duration
	// fixture.mu guards the fields below. handedOver counts the events of each message.
	slots, busy, started, done int
	queue                      []trigger.Message
	handedOver                 map[int]int
	// loses, if set, selects the messages whose events never reach the handler.
	loses func(number int) bool
}

func (j *jobTarget) queueJobs(slots int, work time.Duration) *queuingTarget {
	q := &queuingTarget{jobTarget: j, work: work, slots: slots, handedOver: make(map[int]int)}
	j.setHandler(func(b trigger.Batch) trigger.Result {
		q.change(func() {
			number := numberOf(b.Messages[0])
			q.handedOver[number]++
			if q.loses == nil || !q.loses(number) {
				q.queue = append(q.queue, b.Messages[0])
			}
		})
		return trigger.Result{}
	})
	return q
}

// change edits the target, and then fills its free slots.
func (q *queuingTarget) change(edit func()) {
	q.locked(func() {
		edit()
		for ; q.busy < q.slots && len(q.queue) > 0 && q.ctx.Err() == nil; q.queue = q.queue[1:] {
			receipt := q.queue[0].Receipt
			q.busy++
			q.goroutines.Go(func() { q.run(receipt) })
		}
	})
}

func (q *queuingTarget) run(receipt queue.Receipt) {
	defer q.change(func() { q.busy-- })
	req := consume.StartRequest{Topic: "t", Subscription: "s", Receipts: []queue.Receipt{receipt}, Token: "token", Visibility: q.work + time.Minute}
	started, err := q.Consume.Start(q.ctx, req)
	if err != nil || started[0].Err != nil {
		return
	}
	q.locked(func() { q.started++ })
	select {
	case <-time.After(q.work):
		q.ack(started[0].Receipt)
		q.locked(func() { q.done++ })
	case <-q.ctx.Done():
	}
}

func (q *queuingTarget) wantEnd(done, dead int) {
	q.t.Helper()
	var got int
	q.locked(func() { got = q.done })
	q.want("done, left, dead letters", []int{got, q.remaining("t"), q.remaining("dead")}, []int{done, 0, dead})
}

// problems returns those of the subscription as "severity code".
func (f *fixture) problems() (found []string) {
	m, err := f.Catalog.Reload(f.ctx, "t")
	f.Must(err)
	report, err := f.Diagnose.Subscription(f.ctx, m, m.Subscriptions["s"], "t")
	f.Must(err)
	for _, p := range report.Problems {
		found = append(found, p.Severity+" "+p.Code)
	}
	return found
}

func TestTimeoutBeforeTheStartIsARefusal(t *testing.T) {
	const jobs = 16
	for _, work := range []time.Duration{8 * time.Minute, 45 * time.Minute} {
		for _, ordering := range []record.Ordering{"", record.OrderingKey} {
			t.Run(fmt.Sprint(work, ordering), func(t *testing.T) {
				s := withDeliveries(12, 1)
				s.sub.Ordering = ordering
				inBothRunners(t, s, func(j *jobTarget) {
					q := j.queueJobs(2, work)
					j.send(jobs)
					j.runMinutes(12)
					wantBetween(j.fixture, "the lowered concurrency", j.health().Starts.Limit, 2, 4)
					j.want("since when no job has started", int64(j.health().Starts.NoneSince), 0)
					j.runMinutes(int((jobs/2 + 2) * work / time.Minute))
					q.wantEnd(jobs, 0)
				})
			})
		}
	}
}

func TestConcurrencyRecoversAfterRefusals(t *testing.T) {
	inBothRunners(t, withDeliveries(60, 1), func(j *jobTarget) {
		q := j.queueJobs(2, time.Hour)
		j.send(100)
		j.runMinutes(30)
		var events int
		j.locked(func() {
			for _, n := range q.handedOver {
				events += n
			}
		})
		wantBetween(j.fixture, "events in three job timeouts", events, 60, 75)
		q.change(func() { q.slots = 1000 })
		j.runMinutes(20)
		j.locked(func() { j.want("running jobs", q.started-q.done, 60) })
		j.want("the health", j.health().Starts, trigger.StartHealth{})
	})
}

func TestJobThatNeverStartsWhileOthersDoBecomesADeadLetter_Slow(t *testing.T) {
	for name, c := range map[string]struct {
		concurrency, deliveries, bad, backlog int
		work, interval                        time.Duration
	}{
		"rare jobs":            {concurrency: 10, deliveries: 1, bad: 1, work: time.Minute, interval: time.Hour},
		"steady jobs":          {concurrency: 10, deliveries: 3, bad: 1, work: 9 * time.Minute, interval: 3 * time.Minute},
		"several bad jobs":     {concurrency: 10, deliveries: 1, bad: 3, work: time.Second, interval: 5 * time.Minute},
		"a backlog":            {concurrency: 2, deliveries: 1, bad: 1, work: 20 * time.Minute, backlog: 50},
		"a concurrency of one": {concurrency: 1, deliveries: 1, bad: 1, work: 5 * time.Minute, backlog: 100},
	} {
		t.Run(name, func(t *testing.T) {
			inBothRunners(t, withDeliveries(c.concurrency, c.deliveries), func(j *jobTarget) {
				q := j.queueJobs(100, c.work)
				q.change(func() { q.loses = func(number int) bool { return number >= 1 && number <= c.bad } })
				j.send(1)
				j.runMinutes(1)
				j.send(c.bad + c.backlog)
				good := 1 + c.backlog
				for minute := 1; minute <= 8*60 && j.remaining("dead") < c.bad; minute++ {
					if c.interval > 0 && time.Duration(minute)*time.Minute%c.interval == 0 {
						j.send(1)
						good++
					}
					j.runMinutes(1)
				}
				j.want("dead letters within eight hours", j.remaining("dead"), c.bad)
				j.runMinutes(20 + c.backlog*int(c.work/time.Minute)/c.concurrency)
				q.wantEnd(good, c.bad)
				j.locked(func() { wantBetween(j.fixture, "events of a bad job", q.handedOver[1], 5+c.deliveries, 50) })
			})
		})
	}
}

func TestBadJobBecomesADeadLetterBesideALongJob(t *testing.T) {
	inBothRunners(t, withDeliveries(10, 1), func(j *jobTarget) {
		j.send(1)
		j.wantOpen("the long job", 5*sec, 1)
		long := j.start(j.take(0).Receipt, "token").Receipt
		j.Must(j.Consume.Extend(j.ctx, "t", "s", []queue.Receipt{long}, 12*time.Hour))
		q := j.queueJobs(10, 100*ms)
		q.change(func() { q.loses = func(number int) bool { return number == 1 } })
		j.send(1)
		for range 24 {
			j.runMinutes(5)
			j.send(1)
		}
		j.runMinutes(5)
		j.ack(long)
		q.wantEnd(24, 1)
	})
}

func TestTriggerThatStartsNothingKeepsItsJobsAndIsAnError(t *testing.T) {
	inBothRunners(t, withDeliveries(10, 1), func(j *jobTarget) {
		q := j.queueJobs(10, time.Minute)
		j.send(1)
		j.runMinutes(2)
		q.change(func() { q.loses = func(int) bool { return true } })
		j.send(20)
		j.runMinutes(12)
		j.want("the problems after a timeout", j.problems()[0], "warning jobs_timing_out")
		j.runMinutes(10)
		for range 12 {
			j.want("the problems later", j.problems()[0], "error jobs_timing_out")
			j.runMinutes(7)
		}
		q.change(func() { q.loses = nil })
		j.runMinutes(25)
		q.wantEnd(21, 0)
		j.want("the problems afterwards", j.problems(), "[]")
	})
}

func TestLostEventIsNoError(t *testing.T) {
	inBothRunners(t, withDeliveries(10, 1), func(j *jobTarget) {
		q := j.queueJobs(10, time.Minute)
		q.change(func() { q.loses = func(number int) bool { return number == 1 && q.handedOver[1] == 1 } })
		j.send(2)
		for range 30 {
			j.runMinutes(1)
			for _, p := range j.problems() {
				if strings.HasPrefix(p, "error") {
					j.t.Errorf("got the problem %q", p)
				}
			}
		}
		q.wantEnd(2, 0)
	})
}

func TestChangedTriggerHasToStartAJobAgain(t *testing.T) {
	inBothRunners(t, withDeliveries(10, 1), func(j *jobTarget) {
		q := j.queueJobs(10, time.Minute)
		q.change(func() { q.loses = func(number int) bool { return number > 0 } })
		j.send(2)
		j.runMinutes(5)
		j.trigger.Concurrency = 5
		j.putTrigger("t")
		j.runMinutes(8)
		j.want("dead letters after the timeout of a job from before the change", j.remaining("dead"), 0)
		j.runMinutes(15)
		q.wantEnd(1, 1)
		j.locked(func() { j.want("events of that job", q.handedOver[1], 2) })
	})
}

func TestStartedJobThatTimesOutUsesUpItsAttempt(t *testing.T) {
	inBothRunners(t, withDeliveries(10, 2), func(j *jobTarget) {
		j.send(1)
		for attempt := 1; attempt <= 2; attempt++ {
			j.wantOpen("attempt "+strconv.Itoa(attempt), 5*sec, 1)
			j.Must(j.start(j.take(0).Receipt, "token").Err)
			j.runMinutes(62)
		}
		j.want("jobs, dead letters, health", []any{j.accepted, j.remaining("dead"), j.health().Starts}, []any{2, 1, trigger.StartHealth{}})
	})
}

func TestRefusalsSurviveAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, withDeliveries(3, 1), func(f *fixture) {
			q := f.acceptJobs().queueJobs(3, sec)
			q.change(func() { q.loses = func(number int) bool { return number > 0 && q.handedOver[number] == 1 } })
			f.send(3)
			f.runMinutes(9)
			time.Sleep(61 * sec)
			f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return fault.Meta(s, plan) } })
			f.tick()
			f.locked(func() { f.wrap = nil })
			time.Sleep(time.Minute)
			f.runMinutes(20)
			q.wantEnd(3, 0)
		})
	})
}
