package diagnose_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// jobs plays the dispatcher and the target of an asynchronous trigger.
type jobs struct {
	*fixture
	config trigger.Config
	// duration is how long the jobs take that start now. With 0, the target never settles them.
	duration time.Duration
	running  []runningJob
}

type runningJob struct {
	receipt queue.Receipt
	end     queue.Millis
	settles bool
}

func (s setup) runJobs(t *testing.T, concurrency int, timeout time.Duration, test func(j *jobs)) {
	s.run(t, func(f *fixture) {
		j := &jobs{fixture: f, config: trigger.Config{Function: "handler", Mode: queue.TriggerAsync, JobTimeout: timeout, Concurrency: concurrency}}
		f.Must(f.Triggers.Put(f.T.Context(), "orders", "worker", j.config))
		test(j)
	})
}

// settle acknowledges the jobs that have ended, and forgets those that have timed out.
func (j *jobs) settle() {
	j.running = slices.DeleteFunc(j.running, func(job runningJob) bool {
		ended := job.end <= j.Millis()
		if ended && job.settles {
			j.Ack("orders", "worker", job.receipt)
		}
		return ended
	})
}

// dispatch starts jobs up to the concurrency. A job that needs more than the job timeout extends its claim.
func (j *jobs) dispatch() {
	for len(j.running) < j.config.Concurrency {
		req := consume.ClaimRequest{Topic: "orders", Subscription: "worker", MaxMessages: 1, Visibility: j.config.JobTimeout}
		claimed, err := j.Consume.Claim(j.T.Context(), req)
		j.Must(err)
		receipts := testsys.Receipts(claimed)
		if len(receipts) == 0 {
			return
		}
		job := runningJob{receipt: receipts[0], end: j.Millis().Add(j.config.JobTimeout)}
		if j.duration != 0 {
			job.end, job.settles = j.Millis().Add(j.duration), true
		}
		if j.duration >= j.config.JobTimeout {
			j.Must(j.Consume.Extend(j.T.Context(), "orders", "worker", receipts, j.duration+time.Minute))
		}
		j.running = append(j.running, job)
	}
}

const checkInterval = 2 * time.Minute

// work runs jobs for some time, and returns the problems as "severity code" in the order of their first appearance. It diagnoses
// after each step, and also between a settle and the next claim. each, unless nil, runs at the start of a step.
func (j *jobs) work(d time.Duration, each func()) (seen []string) {
	diagnose := func() {
		for _, p := range j.report(j.Process).Problems {
			if text := p.Severity + " " + p.Code; !slices.Contains(seen, text) {
				seen = append(seen, text)
			}
		}
	}
	j.dispatch()
	for range d / checkInterval {
		j.Advance(checkInterval)
		if each != nil {
			each()
		}
		before := len(j.running)
		j.settle()
		if len(j.running) < before && j.duration != 0 {
			diagnose()
		}
		j.dispatch()
		diagnose()
	}
	return seen
}

// every returns a step for work that sends n messages at an interval.
func (j *jobs) every(interval time.Duration, n int) func() {
	next := j.Millis()
	return func() {
		if j.Millis() >= next {
			next = next.Add(interval)
			j.sendMany(n)
		}
	}
}

func (j *jobs) wantSeen(got []string, want ...string) {
	j.T.Helper()
	if !slices.Equal(got, want) {
		j.T.Errorf("got the problems %q, want %q", got, want)
	}
}

func harmful(problems []string) []string {
	return slices.DeleteFunc(problems, func(p string) bool { return strings.HasPrefix(p, "info ") })
}

func TestHealthyJobsRaiseNothing(t *testing.T) {
	for name, c := range map[string]struct {
		sub               topics.SubscriptionConfig
		concurrency       int
		keys              []string
		timeout, duration time.Duration
		rounds            time.Duration
	}{
		"one long job":      {concurrency: 10, keys: []string{""}, timeout: 7 * time.Hour, duration: 6 * time.Hour, rounds: 1},
		"extended jobs":     {concurrency: 1, keys: []string{"", "", ""}, timeout: 10 * time.Minute, duration: 2 * time.Hour, rounds: 3},
		"behind their key":  {sub: ordered(), concurrency: 10, keys: []string{"a", "a", "a", "b"}, timeout: 2 * time.Hour, duration: time.Hour, rounds: 3},
		"behind other jobs": {concurrency: 3, keys: make([]string, 21), timeout: 65 * time.Minute, duration: time.Hour, rounds: 7},
		"behind a key's limit": {
			sub: topics.SubscriptionConfig{MaxInFlightPerKey: 3}, concurrency: 100, keys: slices.Repeat([]string{"a", "b"}, 12),
			timeout: 2 * time.Hour, duration: time.Hour, rounds: 4,
		},
	} {
		t.Run(name, func(t *testing.T) {
			setup{sub: c.sub}.runJobs(t, c.concurrency, c.timeout, func(j *jobs) {
				j.duration = c.duration
				j.send(c.keys...)
				j.wantSeen(j.work(c.rounds*c.duration, nil))
				if r := j.want(); r.Ready+r.InFlight != 0 {
					t.Errorf("%d messages are ready and %d in flight, want all jobs to be finished", r.Ready, r.InFlight)
				}
			})
		})
	}
}

func TestFirstDiagnosisOfAQueueOfJobsAssumesTheJobTimeout(t *testing.T) {
	setup{}.runJobs(t, 1, 2*time.Hour, func(j *jobs) {
		j.duration = time.Hour
		j.sendMany(6)
		for range 4 {
			j.dispatch()
			j.Advance(time.Hour)
			j.settle()
		}
		j.wantSeen(j.work(time.Hour, nil))
	})
}

func TestLongJobWritesNoHistory(t *testing.T) {
	setup{}.runJobs(t, 1, 2*time.Hour, func(j *jobs) {
		j.duration = time.Hour
		j.sendMany(1)
		j.work(50*time.Minute, nil)
		if got := j.NewProcess().Topic("orders").Subscriptions["worker"].Advisory.Get(record.SubscriptionHistoryTag); got != "" {
			t.Errorf("got the history %s, want none", got)
		}
	})
}

func TestJobsThatFallBehind(t *testing.T) {
	t.Run("long jobs", func(t *testing.T) {
		setup{}.runJobs(t, 4, 2*time.Hour, func(j *jobs) {
			j.duration = time.Hour
			twiceTheCapacity := j.every(30*time.Minute, 4)
			j.wantSeen(harmful(j.work(4*time.Hour, twiceTheCapacity)))
			j.wantSeen(harmful(j.work(2*time.Hour, twiceTheCapacity)), "error falling_behind")
		})
	})
	t.Run("a long job timeout does not hide short jobs", func(t *testing.T) {
		setup{}.runJobs(t, 2, 12*time.Hour, func(j *jobs) {
			j.duration = checkInterval
			j.wantSeen(harmful(j.work(time.Hour, j.every(checkInterval, 4))), "error falling_behind")
		})
	})
	t.Run("a backlog of more than ten rounds", func(t *testing.T) {
		setup{}.runJobs(t, 2, time.Hour, func(j *jobs) {
			j.duration = 20 * time.Minute
			j.sendMany(40)
			j.wantSeen(j.work(3*time.Hour, nil))
			j.wantSeen(j.work(time.Hour, nil), "warning falling_behind")
		})
	})
}

func TestDeclaredLatencyAppliesToJobs(t *testing.T) {
	for want, keys := range map[string][]string{"error message_held": {"a"}, "error key_held": {"a", "a"}} {
		setup{sub: ordered()}.runJobs(t, 10, 6*time.Hour, func(j *jobs) {
			j.Must(j.Topics.UpdateSubscription(j.T.Context(), "orders", "worker", wire.SubscriptionConfig{MaxLatency: new(3600.0)}))
			j.duration = 5 * time.Hour
			j.send(keys...)
			j.wantSeen(harmful(j.work(time.Hour, nil)))
			j.wantSeen(harmful(j.work(10*time.Minute, nil)), want)
			if action := j.report(j.Process).Problems[0].Action; !strings.Contains(action, "pending release") || strings.Contains(action, "consumer") {
				t.Errorf("got the action %q, want advice for a job", action)
			}
		})
	}
}

func TestRunningJobsDoNotHideOtherDelays(t *testing.T) {
	for want, stop := range map[string]func(*jobs){
		"trigger_failing": func(j *jobs) { j.config.Concurrency = 0 }, // no dispatcher runs
		"paused": func(j *jobs) {
			j.config.Concurrency = 0
			j.Must(j.Topics.PauseSubscription(j.T.Context(), "orders", "worker", true))
		},
	} {
		setup{}.runJobs(t, 10, 12*time.Hour, func(j *jobs) {
			j.duration = 10 * time.Hour
			j.sendMany(1)
			j.work(time.Hour, nil)
			stop(j)
			j.sendMany(1)
			j.wantSeen(j.work(20*time.Minute, nil), "info "+want, "error "+want)
		})
	}
}

// overloadedTarget refuses every job, which counts no delivery.
type overloadedTarget struct{}

func (overloadedTarget) Deliver(context.Context, trigger.Batch) trigger.Result {
	return trigger.Result{Err: errors.New("status 429"), Throttled: true}
}

func TestTargetThatAcceptsNoJob(t *testing.T) {
	s := setup{}
	s.deps.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return overloadedTarget{}, nil }
	s.runJobs(t, 10, 12*time.Hour, func(j *jobs) {
		j.sendMany(1)
		ctx, cancel := context.WithTimeout(j.T.Context(), 20*time.Minute)
		defer cancel()
		j.Triggers.Run(ctx)
		if p := j.report(j.NewProcess()).Problems; len(p) == 0 || p[0].Severity+" "+p[0].Code != "error trigger_failing" {
			t.Errorf("got %+v, want the error trigger_failing", p)
		}
	})
}

// hourlyTarget runs each job for an hour, and refuses jobs while all of its slots are taken.
type hourlyTarget struct {
	accepted chan queue.Receipt
}

func (h hourlyTarget) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	select {
	case h.accepted <- b.Messages[0].Receipt:
		return trigger.Result{}
	default:
		return trigger.Result{Err: errors.New("status 429"), Throttled: true}
	}
}

func TestDispatcherOfLongJobsRaisesNothing(t *testing.T) {
	for name, slots := range map[string]int{"at the trigger's concurrency": 10, "at the target's own limit": 2} {
		t.Run(name, func(t *testing.T) {
			target, s := hourlyTarget{make(chan queue.Receipt, slots)}, setup{}
			s.deps.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return target, nil }
			s.runJobs(t, 10, 2*time.Hour, func(j *jobs) {
				j.sendMany(2 * slots)
				ctx, cancel := context.WithCancel(j.T.Context())
				var dispatcher sync.WaitGroup
				dispatcher.Go(func() { j.Triggers.Run(ctx) })
				defer dispatcher.Wait()
				defer cancel()
				for range 2 {
					for range 120 {
						j.Advance(30 * time.Second)
						j.want()
					}
					if running := j.report(j.Process).Trigger.Health.RunningJobs; running == nil || int(*running) != slots {
						t.Fatalf("got %v running jobs, want %d", running, slots)
					}
					var finished []queue.Receipt
					for range slots {
						finished = append(finished, <-target.accepted)
					}
					j.Ack("orders", "worker", finished...)
				}
			})
		})
	}
}

func TestJobThatKeepsFailingIsLate(t *testing.T) {
	setup{}.runJobs(t, 10, 2*time.Hour, func(j *jobs) {
		j.duration = time.Hour
		j.sendMany(1)
		fail := func() []string {
			j.work(50*time.Minute, nil)
			j.Must(j.Consume.Release(j.T.Context(), "orders", "worker", []queue.Receipt{j.running[0].receipt}, consume.ReleaseOptions{Reason: "no"}))
			j.running = nil
			return harmful(j.work(checkInterval, nil))
		}
		j.wantSeen(fail())
		j.wantSeen(fail())
		if got := fail(); len(got) != 1 || !strings.HasSuffix(got[0], " backoff") {
			t.Errorf("got %q after the third failure, want a harmful backoff", got)
		}
	})
}

func deadAfter(deliveries int) topics.SubscriptionConfig {
	return topics.SubscriptionConfig{MaxDeliveries: deliveries, DeadLetterTopic: "dead"}
}

func TestJobsTimingOut(t *testing.T) {
	const timeout = 10 * time.Minute
	for name, s := range map[string]setup{
		"without a dead-letter topic": {},
		"one delivery":                {sub: deadAfter(1)},
		"three deliveries":            {sub: deadAfter(3)},
		"several segments":            {sub: deadAfter(1), topic: topics.Config{MinSegments: 4}},
		"an SQS queue's settings":     {sub: topics.SubscriptionConfig{KeepFirstDelivery: true, NoIsolation: true, Fair: true}},
	} {
		t.Run(name, func(t *testing.T) {
			s.runJobs(t, 100, timeout, func(j *jobs) {
				j.duration = checkInterval
				j.sendMany(50)
				j.wantSeen(j.work(timeout, nil))

				j.duration = 0
				j.sendMany(12)
				j.wantSeen(j.work(timeout-checkInterval, nil))
				j.work(timeout+checkInterval, nil)
				p := j.report(j.NewProcess()).Problems[0]
				if got := fmt.Sprint(p.Severity, " ", p.Code, " ", p.Messages); got != "error jobs_timing_out 12" {
					t.Fatalf("got %+v, want an error about 12 jobs", p)
				}
				for _, cause := range []string{"wrapper", "address", "right to consume", "crash", "throttles", "--job-timeout"} {
					if !strings.Contains(p.Action, cause) {
						t.Errorf("the action %q does not mention %q", p.Action, cause)
					}
				}

				j.duration = checkInterval
				j.Advance(time.Second)
				j.sendMany(1)
				j.work(checkInterval, nil)
				if r := j.report(j.NewProcess()); r.Timeouts.Messages != 0 {
					t.Errorf("got %+v after a job was settled", r.Problems)
				}
			})
		})
	}
}

func TestFirstJobThatTimesOut(t *testing.T) {
	setup{sub: deadAfter(1)}.runJobs(t, 10, checkInterval, func(j *jobs) {
		j.sendMany(1)
		j.work(checkInterval, nil)
		if got := j.want("warning jobs_timing_out 1", "warning dead_letters 1").DeadLettered.Reported.Reason; got != "job_timeout" {
			t.Errorf("got a dead letter with the reason %q", got)
		}
		j.Must(j.Diagnose.Dismiss(j.T.Context(), "orders", "worker", "dead_letters"))
		j.want()
	})
}

func TestTimeoutsThatHaveEndedAreAWarning(t *testing.T) {
	setup{sub: deadAfter(1)}.runJobs(t, 10, checkInterval, func(j *jobs) {
		j.sendMany(3)
		j.work(checkInterval, nil)
		j.want("error jobs_timing_out 3", "warning dead_letters 3")
		j.Advance(time.Hour)
		j.want("warning jobs_timing_out 3", "warning dead_letters 3")
	})
}

func TestTimeoutsOfAnOrderedKey(t *testing.T) {
	setup{sub: ordered()}.runJobs(t, 10, checkInterval, func(j *jobs) {
		j.duration = time.Minute
		j.send("a")
		j.work(checkInterval, nil)
		j.duration = 0
		j.send("a", "a", "a")
		j.wantSeen(harmful(j.work(checkInterval, nil)))
		j.wantSeen(harmful(j.work(checkInterval, nil)), "error jobs_timing_out")
	})
}

func TestFilteredMessagesAreNotSettledJobs(t *testing.T) {
	sub := deadAfter(1)
	sub.Filter.Headers = queue.HeaderFilter{"key": {{Equals: new("a")}}}
	setup{sub: sub}.runJobs(t, 10, checkInterval, func(j *jobs) {
		j.send("a", "b", "a", "b")
		j.Send("orders", produce.Message{Headers: map[string]string{"key": "a"}}, produce.Message{})
		j.work(checkInterval, nil)
		j.want("error jobs_timing_out 3", "warning dead_letters 3")
	})
}

func TestLostJobsAmongGoodOnes(t *testing.T) {
	const timeout = 10 * time.Minute
	for name, c := range map[string]struct {
		lost     func(i int) bool
		duration time.Duration
	}{
		"the last":                      {func(i int) bool { return i == 19 }, checkInterval},
		"a few":                         {func(i int) bool { return i%5 == 0 }, checkInterval},
		"before any long job has ended": {func(i int) bool { return i == 19 }, time.Hour},
	} {
		for _, sub := range []topics.SubscriptionConfig{{}, deadAfter(1)} {
			t.Run(fmt.Sprint(name, " with max_deliveries ", sub.MaxDeliveries), func(t *testing.T) {
				setup{sub: sub}.runJobs(t, 100, timeout, func(j *jobs) {
					for i := range 20 {
						j.duration = c.duration
						if c.lost(i) {
							j.duration = 0
						}
						j.sendMany(1)
						j.dispatch()
					}
					j.duration = c.duration
					j.Advance(time.Second)
					for _, p := range harmful(j.work(2*timeout, nil)) {
						if p != "warning dead_letters" {
							t.Errorf("got the problem %s", p)
						}
					}
				})
			})
		}
	}
}

func TestAgeAndDeadlineOfJobs(t *testing.T) {
	for _, keepFirstDelivery := range []bool{false, true} {
		setup{sub: topics.SubscriptionConfig{KeepFirstDelivery: keepFirstDelivery}}.runJobs(t, 10, time.Minute, func(j *jobs) {
			j.sendMany(1)
			for _, attempt := range []uint32{1, 2} {
				j.settle()
				j.dispatch()
				j.Advance(40 * time.Second)
				j.sendMany(1)
				j.dispatch() // the cursor's last claim is now another job's
				page, err := j.Backlog.ListPending(j.T.Context(), backlog.PendingQuery{Topic: "orders", Subscription: "worker"})
				j.Must(err)
				if m := page.Messages[0]; m.Attempts != attempt || m.InFlightFor != 40*time.Second || m.ClaimExpires.Sub(j.Millis()) != 20*time.Second {
					t.Errorf("got %+v, want attempt %d with an age of 40s and 20s left", m, attempt)
				}
				j.Advance(20 * time.Second)
			}
		})
	}
}
