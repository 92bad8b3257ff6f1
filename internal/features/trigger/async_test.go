package trigger_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func asyncTrigger(concurrency int) trigger.Config {
	return trigger.Config{Mode: queue.TriggerAsync, JobTimeout: time.Hour, Concurrency: concurrency}
}

// jobTarget accepts jobs, and keeps them until the test settles them.
type jobTarget struct {
	*fixture
	// open has the jobs that are not settled, and accepted counts all. fixture.mu guards both.
	open     []trigger.Message
	accepted int
	// capacity, unless 0, is how many open jobs the target admits.
	capacity int
}

func (f *fixture) acceptJobs() *jobTarget {
	j := &jobTarget{fixture: f}
	f.setHandler(func(b trigger.Batch) (res trigger.Result) {
		f.locked(func() {
			if j.capacity > 0 && len(j.open) >= j.capacity {
				res = trigger.Result{Err: errDown, Throttled: true}
				return
			}
			j.open, j.accepted = append(j.open, b.Messages...), j.accepted+1
		})
		return res
	})
	return j
}

// wantOpen waits, and then checks the number of unsettled jobs, and that no dispatcher is running.
func (j *jobTarget) wantOpen(what string, after time.Duration, want int) {
	j.t.Helper()
	s := j.after(after)
	j.locked(func() {
		j.want(what+": jobs, dispatchers, errors", []any{len(j.open), s.awake, s.errs}, []any{want, 0, "[]"})
	})
}

// take removes the ith open job.
func (j *jobTarget) take(i int) (m trigger.Message) {
	j.locked(func() {
		m = j.open[i]
		j.open = slices.Delete(j.open, i, i+1)
	})
	return m
}

func (j *jobTarget) ack(r queue.Receipt) {
	errs, err := j.Consume.Ack(j.ctx, "t", "s", []queue.Receipt{r})
	j.Must(err)
	j.Must(errs[0])
}

func (j *jobTarget) start(r queue.Receipt, token string) consume.Renewed {
	req := consume.StartRequest{Topic: "t", Subscription: "s", Receipts: []queue.Receipt{r}, Token: token, Visibility: time.Hour}
	results, err := j.NewProcess().Consume.Start(j.ctx, req)
	j.Must(err)
	return results[0]
}

// inBothRunners runs a test with functions, and with a server.
func inBothRunners(t *testing.T, s setup, test func(*jobTarget)) {
	t.Run("functions", func(t *testing.T) { simulate(t, s, func(f *fixture) { test(f.acceptJobs()) }) })
	t.Run("server", func(t *testing.T) {
		simulate(t, s, func(f *fixture) {
			defer f.serve()()
			test(f.acceptJobs())
		})
	})
}

func TestJobsHoldTheConcurrencyAndASettleStartsTheNext(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(40)}, func(j *jobTarget) {
		j.send(50)
		j.wantOpen("a backlog", 5*sec, 40)
		j.runMinutes(3)
		j.wantOpen("after ticks", 0, 40)
		for i := range 50 {
			j.ack(j.start(j.take(0).Receipt, "token").Receipt)
			j.wantOpen(fmt.Sprint("after ack ", i), sec, min(40, 49-i))
			time.Sleep(time.Duration(i%5) * sec) // so that a server's dispatcher sometimes holds the lease, and sometimes not
		}
		j.wantIdle(time.Minute, 50)
	})
}

func TestStoreCallsOfAJob(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(2)}, func(f *fixture) {
		j := f.acceptJobs()
		for i, ops := range []string{
			"get cursor 1, get subscription 1, get trigger state 1, put trigger state 1, take 1", "get cursor 1, get subscription 1, take 1",
		} {
			f.send(1)
			j.wantOpen("a job", sec, 1)
			var started queue.Receipt
			f.want(fmt.Sprint("start ", i), opsDuring(f.Meter, func() {
				req := consume.StartRequest{Topic: "t", Subscription: "s", Receipts: []queue.Receipt{j.take(0).Receipt}, Token: "a", Visibility: time.Hour}
				results, err := f.Consume.Start(f.ctx, req)
				f.Must(err)
				started = results[0].Receipt
			}), ops)
			f.want("an ack", opsDuring(f.Meter, func() { j.ack(started) }), "get trigger state 1, settle 1")
			f.want("events, although nothing waits", f.after(sec).events, i+1)
		}

		f.send(10)
		j.wantOpen("a backlog", 5*sec, 2)
		time.Sleep(2 * time.Minute)
		f.want("a dispatcher after an ack", opsDuring(f.dispatchers, func() {
			j.ack(j.take(0).Receipt)
			j.wantOpen("the next job", sec, 2)
		}), "get all cursor 1, get all head 1, get cursor 1, get head 1, get payload 1, get trigger state 1, put trigger state 2, query topic 1, take 1")
	})
}

func TestRunningJobsCostNoDispatcherTime(t *testing.T) {
	simulate(t, setup{awsLatency: true, trigger: asyncTrigger(100)}, func(f *fixture) {
		j := f.acceptJobs()
		f.send(50)
		j.wantOpen("jobs", 10*sec, 50)
		before := f.after(0)
		f.runMinutes(55)
		f.want("dispatchers while the jobs run", f.after(0).events, before.events)
	})
}

func TestCommitsDoNotWakeASaturatedTrigger(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(1)}, func(f *fixture) {
		j := f.acceptJobs()
		for range 50 {
			f.send(1)
			time.Sleep(sec)
		}
		j.wantOpen("jobs", 0, 1)
		f.want("events", f.after(0).events, 1)
		for range 50 {
			j.ack(j.take(0).Receipt)
			time.Sleep(sec)
		}
		f.wantIdle(0, 50)
	})
}

// The acks fall at all points of a dispatcher's life. No tick runs, so one that is missed leaves the trigger asleep.
func TestNoSettleIsMissed(t *testing.T) {
	const jobs = 150
	for name, s := range map[string]setup{
		"concurrency": {awsLatency: true, trigger: asyncTrigger(1)},
		"one key":     {awsLatency: true, trigger: asyncTrigger(10), sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}},
	} {
		t.Run(name, func(t *testing.T) {
			inBothRunners(t, s, func(j *jobTarget) {
				rng, next := seed.Rand(j.t), 0
				j.setHandler(func(b trigger.Batch) trigger.Result {
					var work time.Duration
					j.locked(func() {
						j.want("the job", numberOf(b.Messages[0]), next)
						work = time.Duration(rng.IntN(150)*rng.IntN(6)) * ms
					})
					j.goroutines.Go(func() {
						time.Sleep(work)
						j.locked(func() { next++ })
						j.ack(b.Messages[0].Receipt)
					})
					time.Sleep(time.Duration(b.Messages[0].ID.Offset%3) * 100 * ms) // the ack may precede the response
					return trigger.Result{}
				})
				var messages []produce.Message
				for i := range jobs {
					messages = append(messages, produce.Message{Key: []byte("key"), Body: []byte(strconv.Itoa(i))})
				}
				j.produce(messages...)
				j.wantIdle(jobs*2*sec, jobs)
			})
		})
	}
}

func TestJobsHoldTheLimitOfTheirKey(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(100), sub: topics.SubscriptionConfig{MaxInFlightPerKey: 2}}, func(j *jobTarget) {
		j.send(7 * 12)
		j.wantOpen("seven keys", 5*sec, 14)
		for range 7 * 10 {
			done := j.take(0)
			j.ack(j.start(done.Receipt, "token").Receipt)
			j.wantOpen("after an ack", sec, 14)
			j.locked(func() { j.want("the key of the next job", j.open[13].Key, done.Key) })
		}
	})
}

// Blocked messages that stayed in the cursor's first record would make each claim count the chains of all keys.
func TestNextJobOfAKeyDoesNotReadTheOtherKeys(t *testing.T) {
	const keys = 100
	simulate(t, setup{trigger: asyncTrigger(1000), sub: topics.SubscriptionConfig{MaxInFlightPerKey: 2}}, func(f *fixture) {
		j := f.acceptJobs()
		for range 10 { // after the first rounds, every key has a chain and is at its limit
			var messages []produce.Message
			for i := range keys {
				messages = append(messages, produce.Message{Key: []byte(strconv.Itoa(i)), Body: []byte("job")})
			}
			f.produce(messages...)
			time.Sleep(5 * sec)
		}
		j.wantOpen("jobs", 5*sec, 2*keys)
		j.ack(j.take(0).Receipt) // its claim may be the one that moves the last round, and visits those chains once
		j.wantOpen("after the first ack", sec, 2*keys)
		for range 10 {
			before := f.dispatchers.Snapshot()
			j.ack(j.take(0).Receipt)
			j.wantOpen("after an ack", sec, 2*keys)
			wantBetween(f, "queries of leaves", int(f.dispatchers.Snapshot().Sub(before).Row("query cursor").Ops), 0, keys/2)
		}
	})
}

// The claim that drops the expired message from its chain may have scanned the first record already, and found the key blocked.
func TestNextJobOfAKeyStartsBehindAnExpiredMessage(t *testing.T) {
	const keys, laterKeys = 30, 15
	simulate(t, setup{trigger: asyncTrigger(100), sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(f *fixture) {
		j := f.acceptJobs()
		round := func(keys int, ttl time.Duration) {
			var messages []produce.Message
			for i := range keys {
				messages = append(messages, produce.Message{Key: []byte(strconv.Itoa(i)), Body: []byte("job"), TTL: ttl})
			}
			f.produce(messages...)
			time.Sleep(5 * sec)
		}
		round(keys, 0)
		round(keys, time.Minute) // enough to move to chains
		round(laterKeys, 0)      // few enough to stay in the first record
		time.Sleep(time.Minute)
		open := keys
		for range keys {
			done := j.take(0)
			if key, _ := strconv.Atoi(string(done.Key)); key >= laterKeys {
				open--
			}
			j.ack(done.Receipt)
			j.wantOpen("after an ack of key "+string(done.Key), 2*sec, open)
		}
	})
}

func TestUnsettledJobIsRetriedAndThenDeadLettered(t *testing.T) {
	s := setup{trigger: asyncTrigger(1), sub: topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: "dead"}}
	s.trigger.JobTimeout = 10 * time.Minute
	inBothRunners(t, s, func(j *jobTarget) {
		j.send(1)
		j.runMinutes(9)
		j.wantOpen("within the timeout", 59*sec, 1)
		j.runMinutes(2)
		j.wantOpen("after the timeout", 0, 2)
		late, retry := j.take(0), j.take(0)
		j.want("the attempt", retry.Attempt, 2)
		j.want("a late start", queue.CodeOf(j.start(late.Receipt, "token").Err), queue.CodeClaimLost)
		j.runMinutes(11)
		j.want("jobs, messages left, dead letters", []int{j.accepted, j.remaining("t"), j.remaining("dead")}, "[2 0 1]")
	})
}

func TestReleasedJobWaitsForTheDefaultBackoff(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(10)}, func(j *jobTarget) {
		j.send(1)
		j.wantOpen("the job", 5*sec, 1)
		for _, backoff := range []time.Duration{sec, 2 * sec, 4 * sec} {
			j.Must(j.Consume.Release(j.ctx, "t", "s", []queue.Receipt{j.take(0).Receipt}, consume.ReleaseOptions{}))
			j.after(backoff - 10*ms)
			j.locked(func() { j.want("jobs before the backoff has passed", len(j.open), 0) })
			j.wantOpen("after the backoff", sec, 1)
		}
	})
}

func TestJobStartsOnceForEachLiveClaim(t *testing.T) {
	for name, sub := range map[string]topics.SubscriptionConfig{
		"leaves": {}, "chains": {MaxInFlightPerKey: 30}, "ordered": {Ordering: record.OrderingKey},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{awsLatency: true, trigger: asyncTrigger(1000), sub: sub}, func(f *fixture) {
				j := f.acceptJobs()
				f.send(7 * 30)
				f.after(20 * sec)
				expired := j.take(0)
				time.Sleep(30 * time.Minute)
				for _, m := range []trigger.Message{j.take(0), j.take(len(j.open) - 1)} {
					results := make([]consume.Renewed, 3)
					for i := range results {
						f.goroutines.Go(func() { results[i] = j.start(m.Receipt, strconv.Itoa(i)) })
					}
					f.after(5 * sec)
					winner := slices.IndexFunc(results, func(r consume.Renewed) bool { return r.Err == nil })
					for i, r := range results {
						f.want("a duplicate is refused", queue.CodeOf(r.Err) == queue.CodeClaimLost, i != winner)
					}
					f.want("a repeat with the same token", j.start(m.Receipt, strconv.Itoa(winner)), results[winner])
					expiries, err := f.Consume.Expiries(f.ctx, "t", "s", []queue.Receipt{m.Receipt, results[winner].Receipt})
					f.Must(err)
					f.want("the event's claim has ended", int64(expiries[0]), 0)
					wantBetween(f, "the new claim", time.Until(expiries[1].Time()), 59*time.Minute, time.Hour)
				}
				time.Sleep(30 * time.Minute)
				f.want("a start after the expiry", queue.CodeOf(j.start(expired.Receipt, "late").Err), queue.CodeClaimLost)
			})
		})
	}
}

// The response to the call is lost, so the dispatcher releases a job that is running.
func TestStartedJobOutlastsAFailedCall(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(1)}, func(f *fixture) {
		j := &jobTarget{fixture: f}
		var started queue.Receipt
		f.setHandler(func(b trigger.Batch) trigger.Result {
			started = j.start(b.Messages[0].Receipt, "token").Receipt
			return trigger.Result{Err: errDown}
		})
		f.send(2)
		f.runMinutes(3)
		f.want("calls", len(f.after(0).calls), 1)
		j = f.acceptJobs()
		j.ack(started)
		j.wantOpen("the next job", sec, 1)
	})
}

func TestJobsSurviveAFaultAtEachStep(t *testing.T) {
	s := setup{trigger: asyncTrigger(2)}
	s.trigger.JobTimeout = 3 * time.Minute
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, s, func(f *fixture) {
			j := f.acceptJobs()
			f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return fault.Meta(s, plan) } })
			f.send(3)
			f.locked(func() { f.wrap = nil })
			time.Sleep(25 * sec)
			f.runMinutes(1)
			f.locked(func() { wantBetween(f, "jobs at once", len(j.open), 0, 2) })
			for range 6 {
				for f.after(sec); len(j.open) > 0; f.after(sec) {
					j.ack(j.take(0).Receipt)
				}
				f.runMinutes(1)
			}
			f.want("jobs, messages left", []int{j.accepted, f.remaining("t")}, "[3 0]")
		})
	})
}

func TestTriggerChangesItsModeWhileJobsRun(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(3)}, func(j *jobTarget) {
		set := func(c trigger.Config) {
			j.trigger, j.trigger.Function = c, "f"
			j.putTrigger("t")
		}
		j.send(10)
		j.wantOpen("jobs", 5*sec, 3)
		set(asyncTrigger(5))
		j.wantOpen("a higher concurrency", 5*sec, 5)
		for _, c := range []trigger.Config{{Function: "f"}, {URL: "https://hook.invalid"}, {Command: "run"}} {
			_, _, err := j.Triggers.Put(j.ctx, "t", "s", c)
			j.want("refused without a mode", queue.Is(err, queue.KindInvalid) && strings.Contains(err.Error(), "the trigger is asynchronous"), true)
		}
		kept, err := j.Triggers.Get(j.ctx, "t", "s")
		j.want("after the refusals", []any{kept.Mode, kept.Function, kept.Concurrency, err}, []any{queue.TriggerAsync, "f", 5, nil})
		set(trigger.Config{Mode: queue.TriggerSync, Concurrency: 5, BatchSize: 1})
		j.want("synchronous calls while the jobs hold the concurrency", len(j.after(10*sec).calls), 5)
		set(asyncTrigger(2))
		for range 3 {
			j.ack(j.take(0).Receipt)
		}
		j.wantOpen("a lower concurrency", 15*sec, 2)
		j.want("jobs so far", j.accepted, 5)
	})
}

func TestAsyncConfigIsValidated(t *testing.T) {
	for want, change := range map[string]func(*trigger.Config){
		"":                func(c *trigger.Config) { c.Concurrency, c.JobTimeout = queue.MaxRunningJobs, queue.MaxJobTimeout },
		"mode":            func(c *trigger.Config) { c.Mode = "later" },
		"mode 2":          func(c *trigger.Config) { c.Function, c.Command = "", "run" },
		"job_timeout":     func(c *trigger.Config) { c.JobTimeout = 0 },
		"job_timeout 2":   func(c *trigger.Config) { c.JobTimeout = queue.MaxJobTimeout + sec },
		"job_timeout 3":   func(c *trigger.Config) { c.Mode = queue.TriggerSync },
		"batch_size":      func(c *trigger.Config) { c.BatchSize = 2 },
		"batch_window":    func(c *trigger.Config) { c.BatchWindow = sec },
		"concurrency":     func(c *trigger.Config) { c.Concurrency = queue.MaxRunningJobs + 1 },
		"concurrency too": func(c *trigger.Config) { c.Mode, c.JobTimeout, c.Concurrency = "", 0, trigger.MaxConcurrency+1 },
	} {
		c := asyncTrigger(0)
		c.Function = "f"
		change(&c)
		got, err := trigger.Normalize(c)
		field, _, _ := strings.Cut(want, " ")
		if invalid, _ := errors.AsType[*queue.Error](err); cmp.Or(invalid, &queue.Error{}).Field != field || err == nil && got.BatchSize != 1 {
			t.Errorf("%q: got %+v and the error %v", want, got, err)
		}
	}
}

// A handler that is told to stop does not settle its job.
func TestPurgedJobEndsWhenItsHandlerIsTold(t *testing.T) {
	for name, request := range map[string]func(*jobTarget, queue.Receipt) error{
		"start": func(j *jobTarget, r queue.Receipt) error { return j.start(r, "token").Err },
		"extend": func(j *jobTarget, r queue.Receipt) error {
			errs, err := j.Consume.Extend(j.ctx, "t", "s", []queue.Receipt{r}, time.Hour)
			j.Must(err)
			return errs[0]
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{trigger: asyncTrigger(1)}, func(f *fixture) {
				j := f.acceptJobs()
				f.send(1)
				j.wantOpen("the job", sec, 1)
				f.Must(f.Delay.Purge(f.ctx, "t"))
				f.send(1)
				j.wantOpen("while the purged job runs", 10*sec, 1)
				f.want("the request", queue.CodeOf(request(j, j.take(0).Receipt)), queue.CodeClaimLost)
				j.wantOpen("the next job", sec, 1)
			})
		})
	}
}

func TestReleasedJobOfAQueueWaitsForTheVisibilityTimeout(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(1)}, func(f *fixture) {
		j := f.acceptJobs()
		f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
		f.Subscribe("t", record.SQSSubscription, topics.SubscriptionConfig{VisibilityTimeout: 4 * sec})
		f.Must(f.Triggers.Put(f.ctx, "t", record.SQSSubscription, f.trigger))
		f.send(1)
		j.wantOpen("the job", sec, 1)
		f.Must(f.Consume.Release(f.ctx, "t", record.SQSSubscription, []queue.Receipt{j.take(0).Receipt}, consume.ReleaseOptions{}))
		f.want("calls within the timeout", len(f.after(4*sec-ms).calls), 1)
		j.wantOpen("after the timeout", sec, 1)
	})
}

func TestJobsHoldTheConcurrencyThroughASeek(t *testing.T) {
	inBothRunners(t, setup{trigger: asyncTrigger(2)}, func(j *jobTarget) {
		j.send(3)
		j.wantOpen("a backlog", 5*sec, 2)
		j.ack(j.start(j.take(0).Receipt, "token").Receipt)
		j.wantOpen("after an ack", 5*sec, 2)
		j.Must(j.Topics.Seek(j.ctx, "t", "s", topics.Start{}))
		j.wantOpen("after the seek", 10*sec, 2)
		for i, open := range []int{2, 1, 0} {
			j.ack(j.start(j.take(0).Receipt, "token").Receipt)
			j.wantOpen(fmt.Sprint("after ack ", i), 5*sec, open)
		}
		j.locked(func() { j.want("jobs", j.accepted, 4) })
	})
}
