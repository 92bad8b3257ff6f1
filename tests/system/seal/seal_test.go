package seal_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestSealStoreCalls(t *testing.T) {
	for segments, want := range map[int]string{
		1:    "4 get, 1 get all, 1 put topic, 3 query, 1 seal, 1 transact",
		5000: "4 get, 50 get all, 1 put topic, 18 query, 5000 seal, 1 transact",
	} {
		run(t, func(ctx context.Context, r *rig) {
			r.create("t", segments)
			r.subscribe("s", "")
			r.sent(keyed(20, 0))
			old, began := r.cached("t"), time.Now()
			p, calls := r.counted("t")
			must(p.Delay.Seal(ctx, "t", false))
			calls(want)
			r.equal("time", time.Since(began), time.Duration(0))
			_ = r.refused(old, keyed(20, 0), queue.CodeTopicSealed)
			r.ended(20)
			r.equal("consumed", r.drain(p), 20)
			calls(anyCalls)
			r.equal("end", r.claim(p, time.Second).End, true)
			calls("")
		})
	}
}

func TestSealSurvivesEachFault(t *testing.T) {
	for _, delayed := range []string{"none", "keep", "dead letter"} {
		for _, retry := range []bool{true, false} {
			t.Run(fmt.Sprint(delayed, ", retry ", retry), func(t *testing.T) {
				eachFault(t, func(ctx context.Context, r *rig, plan *fault.Plan) {
					r.create("t", 2)
					r.create("dead", 1)
					r.subscribe("s", "dead")
					stay, dead := len(r.sent(keyed(4, 0))), 0
					switch delayed {
					case "keep":
						stay += len(r.sent(keyed(4, 5*time.Minute)))
					case "dead letter":
						dead = len(r.sent(keyed(33, 5*time.Minute)))
					}
					_, err := r.process(plan).Delay.Seal(ctx, "t", dead > 0)
					marked := r.status("t").Topic.State == record.TopicSealed
					names, _, _ := r.Topics.List(ctx, "t", "", 1)
					if r.equal("listed as sealed", names[0].Sealed, marked); marked && !plan.Crashed() {
						r.code(err, "", queue.CodeOutcomeUnknown)
					}
					switch {
					case err == nil:
					case retry || !marked:
						must(r.Delay.Seal(ctx, "t", dead > 0))
					default:
						r.backstop(time.Minute)
					}
					if plan.Release(); delayed == "keep" {
						r.backstop(5 * time.Minute)
					}
					r.ended(stay)
					r.equal("dead letters", r.status("dead").Messages, dead)
				})
			})
		}
	}
}

// A process that is alone need not wait for its next review, and finds the topic under any name.
func TestScheduleFinishesASeal(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		r.create("before", 1)
		schedule := delay.NewDueTracker()
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "seal", Nth: 1, Fault: fault.FailBefore})
		p := system.New(system.Deps{Meta: schedule.Observe(fault.Meta(r.records, plan)), Blob: r.objects, IDs: r.ids})
		_, err := p.Delay.Seal(ctx, "before", false)
		r.code(err, queue.CodeOutcomeUnknown)
		must(r.Topics.Rename(ctx, "before", "t", false))
		time.Sleep(11 * time.Second)
		must(p.Delay.PromoteDue(ctx, schedule))
		r.ended(0)
	})
}

func TestSealAgainstOtherChanges(t *testing.T) {
	t.Run("a split overtakes", func(t *testing.T) {
		eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
			seg := r.create("t", 1)[0]
			must(slow(func() { r.code(r.split(r.System, seg), "", queue.CodeTopicSealed) }).Delay.Seal(ctx, "t", false))
			r.ended(0)
		})
	})
	t.Run("a split is overtaken", func(t *testing.T) {
		eachRace(t, func(_ context.Context, r *rig, slow overtaken) {
			r.code(r.split(slow(r.seal), r.create("t", 1)[0]), "", queue.CodeTopicSealed)
			r.seal()
			r.ended(0)
		})
	})
	t.Run("a deletion overtakes", func(t *testing.T) {
		eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
			r.create("t", 1)
			_, err := slow(func() { r.code(r.Topics.Delete(ctx, "t"), "") }).Delay.Seal(ctx, "t", false)
			r.code(err, "", queue.CodeTopicNotFound)
			r.audit()
		})
	})
}

func TestRetryGetsItsFirstAnswer(t *testing.T) {
	for _, guard := range []string{"producer", "key"} {
		for _, code := range []queue.Code{queue.CodeTopicSealed, queue.CodeFenced} {
			for _, wait := range []time.Duration{0, time.Second, time.Minute} {
				t.Run(fmt.Sprint(guard, " ", code, " ", wait), func(t *testing.T) {
					run(t, func(_ context.Context, r *rig) {
						segs := r.create("t", 2)
						req := keyed(8, 0)
						req.Idempotency, req.Messages[0].Delay = guards()[guard], wait
						first := r.sent(req)
						for range queue.RollRefs {
							r.sent(keyed(8, 0))
						}
						r.code(r.split(r.System, segs[0]), "")
						old := r.cached("t")
						if code == queue.CodeFenced {
							r.fence("a")
						} else {
							r.seal()
						}
						r.equal("by an old map", must(r.send(old, req)), first)
						r.equal("by a new map", r.sent(req), first)
						req.Idempotency.Sequence *= 2
						req.Idempotency.IdempotencyKey += req.Idempotency.IdempotencyKey
						_ = r.refused(old, req, code)
					})
				})
			}
		}
	}
}

func TestWaitersSeeTheEndAtOnce(t *testing.T) {
	run(t, func(ctx context.Context, r *rig) {
		seg := r.create("t", 1)[0]
		r.subscribe("s", "")
		r.sent(keyed(1, 0))
		held, began := r.claim(r.System, 0), time.Now()
		var reads, polls sync.WaitGroup
		reads.Go(func() {
			got := must(r.Consume.Records(ctx, consume.RecordsRequest{Topic: "t", Segment: seg.ID, Offset: 1, Wait: time.Second}))
			r.equal("read", got, consume.Records{Next: 1, End: true})
		})
		for range 5 {
			polls.Go(func() { r.equal("end of a long poll", r.claim(r.System, time.Second).End, true) })
		}
		synctest.Wait()
		r.seal()
		reads.Wait()
		synctest.Wait()
		p, calls := r.counted("t")
		r.equal("end with a message in flight", r.claim(p, 0).End, false)
		calls("2 get")
		r.equal("in the status", must(p.Consume.Status(ctx, "t", "s")).End, false)
		must(r.Consume.Ack(ctx, "t", "s", receipts(held)))
		polls.Wait()
		r.equal("time", time.Since(began), time.Duration(0))
		r.equal("end in the status", must(p.Consume.Status(ctx, "t", "s")).End, true)
	})
}

func TestLeaderOnlyArchives(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		run(t, func(ctx context.Context, r *rig) {
			r.create("t", 2)
			for range 6 {
				r.sent(keyed(8, 0))
				r.code(r.split(r.System, r.status("t").Open[0]), "")
			}
			must(r.Scale.Run(ctx))
			r.seal()
			time.Sleep(time.Hour)
			rep := must(r.Scale.Run(ctx))
			st := r.status("t")
			r.equal("watched, open and archived", []int{rep.Watched, len(st.Open), st.Archived}, []int{0, 8, 5})
			r.equal("the next run leads", must(r.Scale.Run(ctx)).Led, false)

			_, _, err := r.Topics.CreateSubscription(ctx, "t", "s", topics.SubscriptionConfig{Ordering: ordering}, topics.Start{Kind: topics.StartLatest})
			r.code(err, "")
			r.equal("consumed from the end", r.drain(r.System), 0)
			must(r.Topics.Seek(ctx, "t", "s", topics.Start{}))
			r.equal("consumed from the start", r.drain(r.System), 48)
			r.equal("end in the status", must(r.Consume.Status(ctx, "t", "s")).End, true)
			r.audit()
		})
	}
}

func TestBlueGreen(t *testing.T) {
	for name, guard := range guards() {
		for _, end := range []string{"seal", "delete"} {
			t.Run(name+" "+end, func(t *testing.T) {
				eachRace(t, func(ctx context.Context, r *rig, slow overtaken) {
					point := func(to string) {
						r.create(to, 2)
						_, _, err := r.Topics.Link(ctx, "live", to)
						r.code(err, "")
					}
					point("t")
					_, err := r.Delay.Seal(ctx, "live", false)
					r.code(err, queue.CodeInvalidArgument)
					req := keyed(8, 0)
					req.Topic, req.Idempotency = "live", guard
					old := r.cached("live")
					turn := sync.OnceFunc(func() {
						synctest.Wait() // for the append to the other segment
						if point("green"); end == "seal" {
							r.seal()
						} else {
							r.code(r.Topics.Delete(ctx, "t"), "")
						}
					})
					_, err = r.send(slow(turn), req)
					r.code(err, "", queue.CodeUnavailable)
					turn()
					req.Idempotency = produce.Idempotency{}
					before := r.status("green").Messages
					must(r.send(old, req))
					r.equal("in green", r.status("green").Messages-before, 8)
				})
			})
		}
	}
}
