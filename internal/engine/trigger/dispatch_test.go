package trigger_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestConcurrencyAcrossDispatchers(t *testing.T) {
	for _, c := range []struct{ segments, batch, concurrency int }{{1, 1, 1}, {1, 1, 3}, {1, 2, 20}, {4, 2, 5}} {
		with(t, setup{
			published: true, takes: 7 * sec, budget: 25 * sec, topic: topics.Config{MinSegments: c.segments},
			trigger: trigger.Config{BatchSize: c.batch, Concurrency: c.concurrency, Timeout: 8 * sec},
		}, func(r *rig) {
			r.arrive(3)
			n := 6 * c.batch * c.concurrency
			for range n {
				r.send(1)
				time.Sleep(80 * ms)
			}
			r.want("handled through handovers", r.after(65*sec).handled, n)
			r.want("calls at once", r.asleep(time.Minute, n).peak, c.concurrency)
		})
	}
}

func TestLongCalls(t *testing.T) {
	with(t, setup{takes: 4 * time.Minute, trigger: trigger.Config{Timeout: 5 * time.Minute}}, func(r *rig) {
		r.send(1)
		r.minutes(4)
		r.want("calls", len(r.asleep(2*sec, 1).calls), 1)
	})
	with(t, setup{takes: time.Hour}, func(r *rig) {
		r.send(1)
		time.Sleep(31 * sec)
		r.want("past the time limit", r.health().LastError, context.DeadlineExceeded)
	})
	with(t, setup{budget: 35 * sec}, func(r *rig) {
		r.send(1)
		s := r.after(time.Minute)
		r.want("a call that cannot fit", []any{s.events, len(s.calls), queue.KindOf(s.errs[0])}, []any{1, 0, queue.KindInvalid})
	})
}

func TestWindow(t *testing.T) {
	with(t, setup{trigger: trigger.Config{BatchWindow: 50 * sec}}, func(r *rig) {
		for range 13 {
			r.send(1)
			time.Sleep(sec)
		}
		calls := r.asleep(time.Minute, 13).calls
		r.want("sizes", []int{calls[0].size, calls[1].size}, "[10 3]")
		between(r, "the full batch waited", calls[0].waited, 9*sec, 10*sec)
		r.want("the other", calls[1].waited, 50*sec)
	})
}

func TestOrderByKey(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}, trigger: trigger.Config{BatchSize: 4}}, func(r *rig) {
		r.arrive(2)
		var next [7]int
		var busy [7]time.Time
		r.answers(func(b trigger.Batch) (res trigger.Result) {
			defer time.Sleep(100 * ms)
			r.locked(func() {
				var failed [7]bool
				before := busy
				for i, m := range b.Messages {
					n := numberOf(m)
					r.want("its key is in another call", time.Now().Before(before[n%7]), false)
					switch busy[n%7] = time.Now().Add(100 * ms); {
					case failed[n%7]: // not reported, and must come again all the same
					case n%10 == 3 && m.Attempt == 1:
						failed[n%7], res.Failed = true, append(res.Failed, i)
					default:
						r.want("place in its key", n/7, next[n%7])
						next[n%7]++
					}
				}
			})
			return res
		})
		for range 10 {
			r.send(21)
		}
		between(r, "calls at once", r.after(20*sec).peak, 2, 7)
		r.locked(func() { r.want("handled", next, "[30 30 30 30 30 30 30]") })
	})
}

func TestFilterAndLimitPerKey(t *testing.T) {
	filter := queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: new("a")}}}}
	sub := topics.SubscriptionConfig{Filter: filter, Fair: true, MaxInFlightPerKey: 2}
	with(t, setup{takes: 100 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		wanted := []produce.Message{{Key: []byte("k"), Headers: map[string]string{"kind": "a"}}}
		r.send(1)
		r.produce(slices.Repeat(wanted, 3)...)
		r.asleep(time.Minute, 3)
		for range 3 {
			r.send(10_000)
		}
		r.produce(slices.Repeat(wanted, 10)...)
		r.want("handled", r.after(sec).handled, 13)
		r.want("calls at once", r.asleep(time.Minute, 13).peak, 2)
	})
}

func TestWaitsWhileOthersFillMaxInFlight(t *testing.T) {
	with(t, setup{published: true, sub: topics.SubscriptionConfig{MaxInFlight: 1}}, func(r *rig) {
		r.arrive(0)
		r.send(2)
		r.ok(r.Consume.Claim(r.ctx, consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: 1}))
		r.arrive(1)
		r.tick()
		r.asleep(32*sec, 2)
		between(r, "claims in 30 s", int(r.dispatchers.Snapshot().Row("get cursor").Ops), 1, 60)
	})
}

func TestPauseStopsCalls(t *testing.T) {
	with(t, setup{takes: 300 * ms, sub: topics.SubscriptionConfig{MaxInFlight: 20}}, func(r *rig) {
		r.send(500)
		time.Sleep(sec)
		r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", true))
		calls := len(r.after(0).calls)
		s := r.after(sec)
		r.want("calls, awake, left", []int{len(s.calls), s.awake, r.left("t")}, []int{calls, 0, 500 - s.handled})
		r.ok(r.Topics.PauseSubscription(r.ctx, "t", "s", false))
		r.asleep(8*sec, 500)
	})
}

func TestFailingTarget(t *testing.T) {
	with(t, setup{takes: 100 * ms}, func(r *rig) {
		r.answers(failing)
		r.send(1000)
		first := r.after(time.Minute)
		between(r, "calls in the first minute", len(first.calls), 10, 25)
		r.minutes(10)
		s, h := r.after(0), r.health()
		r.want("calls in ten more", len(s.calls)-len(first.calls), 9)
		between(r, "awake in them", s.billed-first.billed, 0, sec)
		r.want("health", []any{h.LastError, h.Failures, h.LastSuccess == 0, h.Lag}, []any{errDown, len(s.calls), true, 11 * time.Minute})
		r.tick()
		events := r.after(sec).events
		r.send(1)
		r.want("events during a rest", r.after(30*sec).events, events)
		r.answers(nil)
		r.tick()
		between(r, "handled 2 s after the next try", r.after(2*sec).handled, 985, 1001) // those of the 16 tries may still wait
		r.minutes(10)
		r.asleep(0, 1001)
		h = r.health()
		r.want("health", []any{h.Failures, h.LastSuccess > h.LastFailure, h.Lag}, "[0 true 0s]")
	})
}

func TestThrottlingUsesNoDeliveryAndAChangeEndsTheRest(t *testing.T) {
	with(t, setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}, func(r *rig) {
		r.answers(func(trigger.Batch) trigger.Result { return trigger.Result{Err: errDown, Throttled: true} })
		r.send(3)
		time.Sleep(40 * sec)
		r.want("rest", r.health().Cooldown, 30*sec)
		r.answers(nil)
		r.trigger.Function = "mended"
		r.put("t")
		r.asleep(sec, 3)
	})
}

func TestFailingMessagesDoNotSlowOthers(t *testing.T) {
	with(t, setup{takes: sec, trigger: trigger.Config{BatchSize: 1, Concurrency: 100}}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			if numberOf(b.Messages[0])%20 == 7 {
				return failing(b)
			}
			return trigger.Result{}
		})
		r.send(1000)
		r.want("handled in the time that all would take", r.after(10*sec+travel).handled, 950)
		time.Sleep(40 * sec)
		r.send(1)
		r.want("after nothing but failures", r.after(1300*ms).handled, 951)
	})
}

func TestBadMessageFailsItsWholeCall(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		sub := topics.SubscriptionConfig{Ordering: ordering, MaxDeliveries: 3, DeadLetterTopic: "dead"}
		with(t, setup{takes: 100 * ms, sub: sub, trigger: trigger.Config{BatchSize: 20}}, func(r *rig) {
			var last [7]int
			r.answers(func(b trigger.Batch) trigger.Result {
				if slices.ContainsFunc(b.Messages, func(m trigger.Message) bool { return numberOf(m)%40 == 7 }) {
					return failing(b)
				}
				r.locked(func() {
					for _, m := range b.Messages {
						n := numberOf(m)
						r.want("overtaken", b.Ordered && n < last[n%7], false)
						last[n%7] = n
					}
				})
				return trigger.Result{}
			})
			r.send(400)
			r.asleep(2*time.Minute, 390)
			r.want("dead letters", r.left("dead"), 10)
		})
	}
}

func TestLoopEnds(t *testing.T) {
	for dead, sub := range []topics.SubscriptionConfig{{}, {MaxDeliveries: 5, DeadLetterTopic: "dead"}} {
		with(t, setup{sub: sub}, func(r *rig) {
			r.answers(func(b trigger.Batch) trigger.Result {
				r.produce(produce.Message{Headers: map[string]string{queue.HeaderHops: strconv.Itoa(b.Hops)}})
				return trigger.Result{}
			})
			r.send(1)
			s := r.after(10 * sec)
			r.want("handled, awake, kept, dead", []int{s.handled, s.awake, r.left("t"), r.left("dead")}, []int{16, 0, 1 - dead, dead})
			r.want("health tells", strings.Contains(r.health().LastError, "max_hops"), true)
			if dead > 0 {
				r.answers(nil)
				r.ok(r.Redrive.Start(r.ctx, "dead", record.RedriveConfig{}))
				r.ok(r.Redrive.Run(r.ctx))
				r.asleep(10*sec, 17)
			}
		})
	}
}

// Each new message leads to one more, which shares its batch with the next new one. That is no loop.
func TestHopsAreOfEachMessage(t *testing.T) {
	with(t, setup{}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			for _, m := range b.Messages {
				if n := numberOf(m); n > 0 {
					r.produce(produce.Message{Body: []byte(strconv.Itoa(n - 1))}, produce.Message{Headers: map[string]string{queue.HeaderHops: strconv.Itoa(m.Hops)}})
				}
			}
			return trigger.Result{}
		})
		r.produce(produce.Message{Body: []byte("20")})
		r.asleep(10*sec, 41)
	})
}

func TestReportedFailuresDoNotSlowTheTarget(t *testing.T) {
	with(t, setup{takes: 10 * ms, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
		r.answers(func(b trigger.Batch) (res trigger.Result) {
			if numberOf(b.Messages[0]) < 50 {
				res.Failed = []int{0}
			}
			return res
		})
		r.send(50)
		time.Sleep(2 * sec)
		h := r.health()
		r.want("failures, never succeeded", []any{h.Failures, h.LastSuccess == 0}, "[4 true]")
		r.send(10)
		r.want("handled behind them", r.after(sec).handled, 10)
	})
}

func TestOnlyDeliveryIsNotClaimedAhead(t *testing.T) {
	for deliveries, claimed := range []int{10, 20} {
		sub := topics.SubscriptionConfig{MaxDeliveries: deliveries + 1, DeadLetterTopic: "dead"}
		with(t, setup{takes: 500 * ms, sub: sub, trigger: trigger.Config{BatchSize: 1}}, func(r *rig) {
			r.send(60)
			r.after(1400 * ms)
			st, err := r.Consume.Status(r.ctx, "t", "s")
			r.ok(err)
			r.want("in flight", st.InFlight, claimed)
		})
	}
}

func TestLargeBodyGoesByReference(t *testing.T) {
	with(t, setup{topic: topics.Config{MaxMessageBytes: 8 << 20}}, func(r *rig) {
		r.answers(func(b trigger.Batch) trigger.Result {
			m := b.Messages[0]
			r.want("body", []any{len(m.Body), m.BodyLen, m.Reference != nil}, []any{0, 5 << 20, true})
			return trigger.Result{}
		})
		r.produce(produce.Message{Body: make([]byte, 5<<20)})
		r.asleep(sec, 1)
	})
}

// serve starts a long-lived process, which takes the rig's calls from then on.
func (r *rig) serve() (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	s, done := r.process(r.records, r.api, nil), make(chan struct{})
	r.System = s
	r.all.Go(func() {
		defer close(done)
		s.Triggers.Run(ctx)
	})
	return func() { cancel(); <-done }
}

func TestRun(t *testing.T) {
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	with(t, setup{takes: 20 * sec, sub: sub, trigger: trigger.Config{BatchSize: 1, Concurrency: 3}}, func(r *rig) {
		stop := r.serve()
		for i := range 3 {
			r.send(1)
			r.want("calls without any wait", r.after(0).running, i+1)
			time.Sleep(107 * ms)
		}
		time.Sleep(11 * sec) // the mark lapses, so the next commit wakes
		stopSecond := r.serve()
		r.send(3)
		time.Sleep(sec)
		stop()
		r.want("calls at once, with a second process that takes over", r.asleep(time.Minute, 6).peak, 3)
		r.want("idle", callsOf(r.api, func() { time.Sleep(time.Hour) }), "")
		stopSecond()
		r.send(1)
		r.serve()
		r.ok(r.Delay.PromoteAll(r.ctx))
		time.Sleep(sec)
		r.ok(r.Triggers.Delete(r.ctx, "t", "s"))
		r.send(1)
		r.put("t")
		r.asleep(time.Minute, 8)
	})
}
