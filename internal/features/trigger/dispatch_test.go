package trigger_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
)

func TestConcurrencyLimitHoldsAcrossDispatchers(t *testing.T) {
	for _, c := range []struct{ segments, batch, concurrency int }{{1, 1, 1}, {1, 1, 3}, {1, 2, 20}, {4, 2, 5}} {
		simulate(t, setup{
			awsLatency: true, callTime: 7 * sec, timeLimit: 25 * sec, topic: topics.Config{MinSegments: c.segments},
			trigger: trigger.Config{BatchSize: c.batch, Concurrency: c.concurrency, Timeout: 8 * sec},
		}, func(f *fixture) {
			f.setEventCopies(3)
			n := 6 * c.batch * c.concurrency
			for range n {
				f.send(1)
				time.Sleep(80 * ms)
			}
			f.want("handled through handovers", f.after(65*sec).handled, n)
			f.want("calls at once", f.wantIdle(time.Minute, n).peak, c.concurrency)
		})
	}
}

func TestLongCallsKeepTheirClaimsAndRespectTimeLimits(t *testing.T) {
	simulate(t, setup{callTime: 4 * time.Minute, trigger: trigger.Config{Timeout: 5 * time.Minute}}, func(f *fixture) {
		f.send(1)
		f.runMinutes(4)
		f.want("calls", len(f.wantIdle(2*sec, 1).calls), 1)
	})
	simulate(t, setup{callTime: time.Hour}, func(f *fixture) {
		f.send(1)
		time.Sleep(31 * sec)
		f.want("past the time limit", f.health().LastError, context.DeadlineExceeded)
	})
	simulate(t, setup{timeLimit: 35 * sec}, func(f *fixture) {
		f.send(1)
		s := f.after(time.Minute)
		f.want("a call that cannot fit", []any{s.events, len(s.calls), queue.KindOf(s.errs[0])}, []any{1, 0, queue.KindInvalid})
	})
}

func TestBatchWindowClosesWhenFullOrDue(t *testing.T) {
	simulate(t, setup{trigger: trigger.Config{BatchWindow: 50 * sec}}, func(f *fixture) {
		for range 13 {
			f.send(1)
			time.Sleep(sec)
		}
		calls := f.wantIdle(time.Minute, 13).calls
		f.want("sizes", []int{calls[0].size, calls[1].size}, "[10 3]")
		wantBetween(f, "the full batch waited", calls[0].waited, 9*sec, 10*sec)
		f.want("the partial batch waited", calls[1].waited, 50*sec)
	})
}

func TestOrderByKeySurvivesFailures(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}, trigger: trigger.Config{BatchSize: 4}}, func(f *fixture) {
		f.setEventCopies(2)
		var next [7]int
		var busy [7]time.Time
		f.setHandler(func(b trigger.Batch) (res trigger.Result) {
			defer time.Sleep(100 * ms)
			f.locked(func() {
				var failed [7]bool
				before := busy
				for i, m := range b.Messages {
					n := numberOf(m)
					f.want("its key is in another call", time.Now().Before(before[n%7]), false)
					busy[n%7] = time.Now().Add(100 * ms)
					switch {
					case failed[n%7]: // not reported as failed, but must be redelivered all the same
					case n%10 == 3 && m.Attempt == 1:
						failed[n%7], res.Failed = true, append(res.Failed, i)
					default:
						f.want("position in its key", n/7, next[n%7])
						next[n%7]++
					}
				}
			})
			return res
		})
		for range 10 {
			f.send(21)
		}
		wantBetween(f, "calls at once", f.after(20*sec).peak, 2, 7) // at most one for each key
		f.locked(func() { f.want("handled", next, "[30 30 30 30 30 30 30]") })
	})
}

func TestFilterAndLimitPerKeyApply(t *testing.T) {
	filter := queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: new("a")}}}}
	sub := topics.SubscriptionConfig{Filter: filter, Fair: true, MaxInFlightPerKey: 2}
	simulate(t, setup{callTime: 100 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		wanted := []produce.Message{{Key: []byte("k"), Headers: map[string]string{"kind": "a"}}}
		f.send(1)
		f.produce(slices.Repeat(wanted, 3)...)
		f.wantIdle(time.Minute, 3)
		for range 3 {
			f.send(10_000)
		}
		f.produce(slices.Repeat(wanted, 10)...)
		f.want("handled", f.after(sec).handled, 13)
		f.want("calls at once", f.wantIdle(time.Minute, 13).peak, 2)
	})
}

func TestWaitsWhileOthersFillMaxInFlight(t *testing.T) {
	simulate(t, setup{awsLatency: true, sub: topics.SubscriptionConfig{MaxInFlight: 1}}, func(f *fixture) {
		f.setEventCopies(0)
		f.send(2)
		f.Must(f.Consume.Claim(f.ctx, consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: 1}))
		f.setEventCopies(1)
		f.tick()
		f.wantIdle(32*sec, 2)
		wantBetween(f, "claims in 30 s", int(f.dispatchers.Snapshot().Row("get cursor").Ops), 1, 60)
	})
}

func TestPauseStopsCalls(t *testing.T) {
	simulate(t, setup{callTime: 300 * ms, sub: topics.SubscriptionConfig{MaxInFlight: 20}}, func(f *fixture) {
		f.send(500)
		time.Sleep(sec)
		f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", true))
		calls := len(f.after(0).calls)
		s := f.after(sec)
		f.want("calls, awake, left", []int{len(s.calls), s.awake, f.remaining("t")}, []int{calls, 0, 500 - s.handled})
		f.Must(f.Topics.PauseSubscription(f.ctx, "t", "s", false))
		f.wantIdle(8*sec, 500)
	})
}

func TestFailingTargetCoolsDownAndRecovers(t *testing.T) {
	simulate(t, setup{callTime: 100 * ms}, func(f *fixture) {
		f.setHandler(failing)
		f.send(1000)
		first := f.after(time.Minute)
		// The cooldown starts after 5 to 14 calls: five must fail, ten may run at once, and four are replaced. Probes
		// follow after 1, 3, 7, 15 and 31 s. The first four batches may be tried in parts, and two sweeps each probe one
		// in 40 of the messages that have no counted failure.
		const parts, minSweep, maxSweep = 4 * 10, 22, 25
		wantBetween(f, "calls in the first minute", len(first.calls), 10+2*minSweep, 25+parts+2*maxSweep)
		f.runMinutes(10)
		s, h := f.after(0), f.health()
		wantBetween(f, "calls in ten more", len(s.calls)-len(first.calls), 9*(1+minSweep), 9*(1+maxSweep))
		wantBetween(f, "awake in them", s.billed-first.billed, 0, 9*maxSweep*200*ms)
		wantBetween(f, "failures", h.Failures, len(s.calls)-parts, len(s.calls))
		f.want("health", []any{h.LastError, h.LastSuccess == 0, h.Lag}, []any{errDown, true, 11 * time.Minute})
		f.tick()
		events := f.after(6 * sec).events // the sweep has ended
		f.send(1)
		f.want("events during a cooldown", f.after(25*sec).events, events)
		f.setHandler(nil)
		f.tick()
		wantBetween(f, "handled 2 s after the next attempt", f.after(2*sec).handled, 985, 1001) // the messages of the 16 failed calls may still be waiting
		f.runMinutes(10)
		f.wantIdle(0, 1001)
		h = f.health()
		f.want("health", []any{h.Failures, h.LastSuccess > h.LastFailure, h.Lag}, "[0 true 0s]")
	})
}

func TestThrottlingUsesNoDeliveryAndReconfiguringEndsTheCooldown(t *testing.T) {
	simulate(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(f *fixture) {
		f.setHandler(func(trigger.Batch) trigger.Result { return trigger.Result{Err: errDown, Throttled: true} })
		f.send(3)
		time.Sleep(40 * sec)
		f.want("cooldown", f.health().Cooldown, 30*sec)
		f.setHandler(nil)
		f.trigger.Function = "fixed"
		f.putTrigger("t")
		f.wantIdle(sec, 3)
	})
}

func TestFailingMessagesDoNotSlowOthers(t *testing.T) {
	simulate(t, setup{callTime: sec, trigger: trigger.Config{BatchSize: 1, Concurrency: 100}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if numberOf(b.Messages[0])%20 == 7 {
				return failing(b)
			}
			return trigger.Result{}
		})
		f.send(1000)
		// A claim can back off briefly after conflicts with the releases. A further round of calls would take a whole second.
		f.want("handled in the time that all would take", f.after(10*sec+eventLatency+backoff.Cursor.Last).handled, 950)
		time.Sleep(40 * sec)
		f.send(1)
		f.want("after nothing but failures", f.after(1300*ms).handled, 951)
	})
}

func TestBadMessageFailsItsWholeCall(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		sub := topics.SubscriptionConfig{Ordering: ordering, MaxDeliveries: 3, DeadLetterTopic: "dead"}
		simulate(t, setup{callTime: 100 * ms, sub: sub, trigger: trigger.Config{BatchSize: 20}}, func(f *fixture) {
			var last [7]int
			f.setHandler(func(b trigger.Batch) trigger.Result {
				if slices.ContainsFunc(b.Messages, func(m trigger.Message) bool { return numberOf(m)%40 == 7 }) {
					return failing(b)
				}
				f.locked(func() {
					for _, m := range b.Messages {
						n := numberOf(m)
						f.want("overtaken", b.Ordered && n < last[n%7], false)
						last[n%7] = n
					}
				})
				return trigger.Result{}
			})
			f.send(400)
			f.wantIdle(2*time.Minute, 390)
			f.want("dead letters", f.remaining("dead"), 10)
		})
	}
}

func TestMaxHopsEndsALoop(t *testing.T) {
	for dead, sub := range []topics.SubscriptionConfig{{}, {MaxDeliveries: 5, DeadLetterTopic: "dead"}} {
		simulate(t, setup{sub: sub}, func(f *fixture) {
			f.setHandler(func(b trigger.Batch) trigger.Result {
				f.produce(produce.Message{Headers: map[string]string{queue.HeaderHops: strconv.Itoa(b.Hops)}})
				return trigger.Result{}
			})
			f.send(1)
			s := f.after(10 * sec)
			f.want("handled, awake, kept, dead", []int{s.handled, s.awake, f.remaining("t"), f.remaining("dead")}, []int{16, 0, 1 - dead, dead})
			f.want("health mentions max_hops", strings.Contains(f.health().LastError, "max_hops"), true)
			if dead > 0 {
				f.setHandler(nil)
				f.Must(f.Redrive.Start(f.ctx, "dead", record.RedriveConfig{}))
				f.Must(f.Redrive.Run(f.ctx))
				f.wantIdle(10*sec, 17)
			}
		})
	}
}

// Each new message leads to one more, which shares its batch with the next new message. That must not count as a loop.
func TestHopsAreCountedPerMessage(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			for _, m := range b.Messages {
				if n := numberOf(m); n > 0 {
					f.produce(produce.Message{Body: []byte(strconv.Itoa(n - 1))}, produce.Message{Headers: map[string]string{queue.HeaderHops: strconv.Itoa(m.Hops)}})
				}
			}
			return trigger.Result{}
		})
		f.produce(produce.Message{Body: []byte("20")})
		f.wantIdle(10*sec, 41)
	})
}

func TestReportedFailuresDoNotSlowTheTarget(t *testing.T) {
	simulate(t, setup{callTime: 10 * ms, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) (res trigger.Result) {
			if numberOf(b.Messages[0]) < 50 {
				res.Failed = []int{0}
			}
			return res
		})
		f.send(50)
		time.Sleep(2 * sec)
		h := f.health()
		f.want("failures, never succeeded", []any{h.Failures, h.LastSuccess == 0}, "[4 true]")
		f.send(10)
		f.want("handled behind them", f.after(sec).handled, 10)
	})
}

func TestOnlyDeliveryIsNotPrefetched(t *testing.T) {
	for deliveries, claimed := range []int{10, 20} {
		sub := topics.SubscriptionConfig{MaxDeliveries: deliveries + 1, DeadLetterTopic: "dead"}
		simulate(t, setup{callTime: 500 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(f *fixture) {
			f.send(60)
			f.after(1400 * ms)
			st, err := f.Backlog.Status(f.ctx, "t", "s")
			f.Must(err)
			f.want("in flight", st.InFlight, claimed)
		})
	}
}

func TestLargeBodyIsDeliveredByReference(t *testing.T) {
	simulate(t, setup{topic: topics.Config{MaxMessageBytes: 8 << 20}}, func(f *fixture) {
		f.setHandler(func(b trigger.Batch) trigger.Result {
			m := b.Messages[0]
			f.want("body", []any{len(m.Body), m.BodyLen, m.Reference != nil}, []any{0, 5 << 20, true})
			return trigger.Result{}
		})
		f.produce(produce.Message{Body: make([]byte, 5<<20)})
		f.wantIdle(sec, 1)
	})
}

func TestRunDispatchesAtOnceAndHandsOver(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	simulate(t, setup{callTime: 20 * sec, sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 3}}, func(f *fixture) {
		stop := f.serve()
		for i := range 3 {
			f.send(1)
			f.want("calls without any wait", f.after(0).running, i+1)
			time.Sleep(107 * ms)
		}
		time.Sleep(11 * sec) // the mark expires, so the next commit sends an event
		stopSecond := f.serve()
		f.send(3)
		time.Sleep(sec)
		stop()
		f.want("calls at once, with a second process that takes over", f.wantIdle(time.Minute, 6).peak, 3)
		f.want("idle", opsDuring(f.Meter, func() { time.Sleep(time.Hour) }), "")
		stopSecond()
		f.send(1)
		f.serve()
		f.Must(delaytest.PromoteAll(f.ctx, f.Delay))
		time.Sleep(sec)
		f.Must(f.Triggers.Delete(f.ctx, "t", "s"))
		f.send(1)
		f.putTrigger("t")
		f.wantIdle(time.Minute, 8)
	})
}
