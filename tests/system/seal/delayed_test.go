package seal_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestHeadsCloseAfterTheLastDelayedMessage(t *testing.T) {
	for how, messages := range map[string]int{"claimed": 1, "edited": 1, "cancelled": 0, "expired": 0} {
		t.Run(how, func(t *testing.T) {
			run(t, func(ctx context.Context, r *rig) {
				r.create("t", 3)
				r.subscribe("s", "")
				req := keyed(1, time.Minute)
				if how == "expired" {
					req.Messages[0].TTL = 30 * time.Second
				}
				id := must(queue.ParseDelayedID(r.sent(req)[0]))
				p, calls := r.counted("t")
				must(p.Delay.Seal(ctx, "t", false))
				calls("5 get, 2 get all, 1 put topic, 7 query, 3 raise gate, 1 transact")
				r.equal("end while one waits", r.claim(p, 0).End || must(p.Consume.Status(ctx, "t", "s")).End, false)
				switch how {
				case "cancelled":
					r.code(p.Delay.Cancel(ctx, "t", id), "")
					r.ended(0)
				case "edited":
					must(p.Delay.Edit(ctx, "t", id, delay.Edit{Delay: new(time.Second)}))
				default:
					time.Sleep(time.Minute)
				}
				r.equal("consumed", r.drain(p), messages)
				r.ended(messages)
				r.audit()
			})
		})
	}
}

// What is acknowledged arrives, and nothing else, wherever a seal overtakes the call.
func TestSealOvertakesProduce(t *testing.T) {
	for name, guard := range guards() {
		for _, before := range []time.Duration{0, time.Second, time.Minute} { // never delayed, closes at once, drains
			for _, wait := range []time.Duration{0, 30 * time.Second} {
				t.Run(fmt.Sprint(name, " ", before, " ", wait), func(t *testing.T) {
					eachRace(t, func(_ context.Context, r *rig, slow overtaken) {
						r.create("t", 1)
						r.sent(keyed(1, before))
						req := keyed(2, wait)
						req.Idempotency = guard
						var atSeal uint64
						seal := sync.OnceFunc(func() { r.seal(); atSeal = r.status("t").Messages })
						ids, err := r.send(slow(seal), req)
						if seal(); name != "none" && queue.Is(err, queue.KindOutcomeUnknown) {
							ids, err = r.send(r.System, req)
						}
						r.code(err, "", queue.CodeTopicSealed)
						r.equal("messages since the seal", r.status("t").Messages-atSeal, 0)
						r.backstop(2 * time.Minute)
						r.ended(1 + len(ids))
					})
				})
			}
		}
	}
}

func TestCachedMapDelaysNothingAfterASealOrFence(t *testing.T) {
	for _, before := range []time.Duration{0, time.Minute} {
		for code, bar := range map[queue.Code]func(*rig){queue.CodeTopicSealed: (*rig).seal, queue.CodeFenced: func(r *rig) { r.fence("a") }} {
			run(t, func(_ context.Context, r *rig) {
				r.create("t", 1)
				r.sent(keyed(1, before))
				old := r.cached("t")
				bar(r)
				_ = r.refused(old, keyed(1, time.Minute), code)
				r.backstop(2 * time.Minute)
				r.equal("messages", r.status("t").Messages, 1)
			})
		}
	}
}

// An entry arrives long after its call has ended, and the retry asks for it while the topic is being closed.
func TestLateEntryAgainstClosing(t *testing.T) {
	eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
		r.create("t", 1)
		r.sent(keyed(1, time.Second))
		req := keyed(2, time.Minute)
		req.Idempotency = guards()["producer"]
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put delayed", Fault: fault.Late})
		_ = r.refused(r.process(plan), req, queue.CodeOutcomeUnknown)
		var ids []string
		must(slow(func() {
			plan.Release()
			ids, _ = r.send(r.cached("t"), req)
		}).Delay.Seal(ctx, "t", false))
		r.backstop(2 * time.Minute)
		r.ended(1 + len(ids))
	})
}

func TestSealAgainstPromotion(t *testing.T) {
	for _, first := range []string{"seal", "promotion"} {
		t.Run(first, func(t *testing.T) {
			eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
				r.create("t", 2)
				r.sent(keyed(8, time.Second))
				time.Sleep(time.Second)
				if first == "seal" {
					must(slow(func() { r.backstop(0) }).Delay.Seal(ctx, "t", false))
				} else {
					_, _, err := slow(func() { must(r.Topics.MarkSealed(ctx, "t", false)) }).Delay.PromoteAll(ctx)
					r.code(err, "")
					r.equal("promoted", r.status("t").Messages, 8)
					r.seal()
				}
				r.ended(8)
			})
		})
	}
}

// An edit may move the last message to a shard that the seal has read already.
func TestSealAgainstEdit(t *testing.T) {
	for _, dead := range []int{0, 1} {
		eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
			r.create("t", 1)
			r.create("dead", 1)
			r.subscribe("s", "dead")
			must(r.Topics.AddDelayShards(ctx, r.status("t").Map))
			id := must(queue.ParseDelayedID(r.sent(keyed(1, time.Minute))[0]))
			moveTo := func(shard int) {
				for wait := 2 * time.Minute; ; wait += time.Second {
					if _, err := r.Delay.Edit(ctx, "t", id, delay.Edit{Delay: &wait}); err != nil {
						r.code(err, queue.CodeAlreadyPromoted)
						return
					}
					f, _, err := meta.Fetch[*record.Forward](ctx, r.records, record.ForwardKey(r.status("t").ID(), id))
					if record.DelayShard(must(f, err).Entry, 2) == shard {
						return
					}
				}
			}
			moveTo(1)
			must(slow(func() { moveTo(0) }).Delay.Seal(ctx, "t", dead > 0))
			r.equal("dead letters", r.status("dead").Messages, dead)
			r.backstop(time.Hour)
			r.ended(1 - dead)
		})
	}
}

func TestDelayedGoToEachDeadLetterTopic(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		r.create("t", 2)
		r.create("dead", 2)
		r.create("other", 1)
		ids := r.sent(keyed(50, time.Minute))
		must(r.Delay.Edit(ctx, "t", must(queue.ParseDelayedID(ids[3])), delay.Edit{Delay: new(2 * time.Minute)}))
		expiring := keyed(1, time.Minute)
		expiring.Messages[0].TTL = time.Second
		r.sent(expiring)
		r.sent(keyed(1, time.Second)) // is due, and stays
		refused := func() {
			_, err := r.Delay.Seal(ctx, "t", true)
			r.code(err, queue.CodeInvalidArgument)
			r.equal("state", r.status("t").Topic.State, record.TopicOpen)
		}
		refused()
		r.subscribe("a", "dead")
		r.subscribe("b", "dead")
		r.subscribe("c", "other")
		r.subscribe("without", "")
		refused()
		r.code(r.Topics.DeleteSubscription(ctx, "t", "without"), "")
		must(r.Topics.Fence(ctx, "other", "a", nil))
		refused()
		must(r.Topics.Fence(ctx, "other", "", nil))
		r.seal()
		must(r.Delay.Seal(ctx, "t", true))
		r.ended(1)

		r.code(r.Topics.Delete(ctx, "t"), "")
		got := make(map[string][]string)
		for _, name := range []string{"dead", "other"} {
			r.audit()
			for _, d := range must(r.cached(name).Consume.Peek(ctx, consume.PeekRequest{Topic: name, Limit: 1000})).Deliveries {
				h := batch.Headers(d.Ref.Headers).Map()
				r.equal("reason and source", h[consume.HeaderReason]+" "+h[consume.HeaderSourceTopic], "topic_sealed t")
				at := name + " " + h[consume.HeaderSubscription]
				got[at] = append(got[at], h[consume.HeaderSourceID])
				slices.Sort(got[at])
			}
			r.code(r.Topics.Delete(ctx, name), "")
		}
		slices.Sort(ids)
		r.equal("letters", got, map[string][]string{"dead a": ids, "dead b": ids, "other c": ids})
		r.audit()
	})
}

func TestDelayedStayIfTheDeadLetterTopicGoes(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		r.create("t", 1)
		r.create("dead", 1)
		r.subscribe("s", "dead")
		r.sent(keyed(3, time.Minute))
		p := r.stalling(fault.Rule{Op: "append", Nth: 1}, func() { r.code(r.Topics.Delete(ctx, "dead"), "") })
		_, err := p.Delay.Seal(ctx, "t", true)
		r.code(err, queue.CodeInvalidArgument)
		r.backstop(time.Second)
		r.backstop(time.Minute)
		r.ended(3)
	})
}
