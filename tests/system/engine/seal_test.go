package engine

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestSealStoreCalls(t *testing.T) {
	for segments, want := range map[int]string{
		1:    "4 get, 1 get all, 1 put topic, 3 query, 1 seal, 1 transact",
		5000: "4 get, 50 get all, 1 put topic, 18 query, 5000 seal, 1 transact",
	} {
		withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
			fx.create("t", segments)
			fx.subscribe("s", "")
			fx.mustSend(keyed(20, 0))
			old, began := fx.cachedProcess("t"), time.Now()
			p, wantCalls := fx.countedProcess("t")
			must(p.Delay.Seal(ctx, "t", false))
			wantCalls(want)
			fx.wantEqual("time", time.Since(began), time.Duration(0))
			_ = fx.wantRejected(old, keyed(20, 0), queue.CodeTopicSealed)
			fx.wantSealed(20)
			fx.wantEqual("consumed", fx.drain(p), 20)
			wantCalls(anyCalls)
			fx.wantEqual("end", fx.claim(p, time.Second).End, true)
			wantCalls("")
		})
	}
}

func TestSealSurvivesEachFault_Slow(t *testing.T) {
	for _, delayed := range []string{"none", "keep", "dead letter"} {
		for _, retry := range []bool{true, false} {
			t.Run(fmt.Sprint(delayed, ", retry ", retry), func(t *testing.T) {
				eachFault(t, func(ctx context.Context, fx *sealFixture, plan *fault.Plan) {
					fx.create("t", 2)
					fx.create("dead", 1)
					fx.subscribe("s", "dead")
					stay, dead := len(fx.mustSend(keyed(4, 0))), 0
					switch delayed {
					case "keep":
						stay += len(fx.mustSend(keyed(4, 5*time.Minute)))
					case "dead letter":
						dead = len(fx.mustSend(keyed(33, 5*time.Minute)))
					}
					_, err := fx.processWith(plan).Delay.Seal(ctx, "t", dead > 0)
					marked := fx.Status("t").Topic.State == record.TopicSealed
					names, _, _ := fx.Topics.List(ctx, "t", "", 1)
					fx.wantEqual("listed as sealed", names[0].Sealed, marked)
					if marked && !plan.Crashed() {
						fx.wantCode(err, "", queue.CodeOutcomeUnknown)
					}
					switch {
					case err == nil:
					case retry || !marked:
						must(fx.Delay.Seal(ctx, "t", dead > 0))
					default:
						fx.promoteAfter(time.Minute)
					}
					plan.Release()
					if delayed == "keep" {
						fx.promoteAfter(5 * time.Minute)
					}
					fx.wantSealed(stay)
					fx.wantEqual("dead letters", fx.Status("dead").Messages, dead)
				})
			})
		}
	}
}

// A single process finishes a failed seal without waiting for its next visit, even if the topic was renamed.
func TestTimerFinishesAFailedSeal(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		fx.create("before", 1)
		timers := new(activity.Timers)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "seal", Nth: 1, Fault: fault.FailBefore})
		p := fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan)), func(d *system.Deps) { d.Timers = timers })
		_, err := p.Delay.Seal(ctx, "before", false)
		fx.wantCode(err, queue.CodeOutcomeUnknown)
		must(fx.Topics.Rename(ctx, "before", "t", false))
		time.Sleep(11 * time.Second)
		for topic := range timers.TakeDue(fx.Millis()) {
			fx.Must(p.Maintenance.Promote(ctx, "", topic))
		}
		fx.wantSealed(0)
	})
}

func TestSealRacesWithOtherChanges(t *testing.T) {
	t.Run("split during the seal", func(t *testing.T) {
		eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
			seg := fx.create("t", 1)[0]
			must(slow(func() { fx.wantCode(fx.split(fx.Process, seg), "", queue.CodeTopicSealed) }).Delay.Seal(ctx, "t", false))
			fx.wantSealed(0)
		})
	})
	t.Run("seal during a split", func(t *testing.T) {
		eachRace(t, func(_ context.Context, fx *sealFixture, slow pausingProcess) {
			fx.wantCode(fx.split(slow(fx.seal), fx.create("t", 1)[0]), "", queue.CodeTopicSealed)
			fx.seal()
			fx.wantSealed(0)
		})
	})
	t.Run("deletion during the seal", func(t *testing.T) {
		eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
			fx.create("t", 1)
			_, err := slow(func() { fx.wantCode(fx.Topics.Delete(ctx, "t"), "") }).Delay.Seal(ctx, "t", false)
			fx.wantCode(err, "", queue.CodeTopicNotFound)
			fx.audit()
		})
	})
}

func TestRetryAfterSealOrFenceReturnsFirstResult(t *testing.T) {
	for _, mode := range []string{"producer", "key"} {
		for _, code := range []queue.Code{queue.CodeTopicSealed, queue.CodeFenced} {
			for _, wait := range []time.Duration{0, time.Second, time.Minute} {
				t.Run(fmt.Sprint(mode, " ", code, " ", wait), func(t *testing.T) {
					withSealFixture(t, func(_ context.Context, fx *sealFixture) {
						segs := fx.create("t", 2)
						req := keyed(8, 0)
						req.Idempotency, req.Messages[0].Delay = idempotencyModes()[mode], wait
						first := fx.mustSend(req)
						for range queue.RollRefs {
							fx.mustSend(keyed(8, 0))
						}
						fx.wantCode(fx.split(fx.Process, segs[0]), "")
						old := fx.cachedProcess("t")
						if code == queue.CodeFenced {
							fx.fence("a")
						} else {
							fx.seal()
						}
						fx.wantEqual("retry with a stale map", must(fx.send(old, req)), first)
						fx.wantEqual("retry with a fresh map", fx.mustSend(req), first)
						req.Idempotency.Sequence *= 2
						req.Idempotency.IdempotencyKey += req.Idempotency.IdempotencyKey
						_ = fx.wantRejected(old, req, code)
					})
				})
			}
		}
	}
}

func TestWaitersSeeTheEndAtOnce(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		seg := fx.create("t", 1)[0]
		fx.subscribe("s", "")
		fx.mustSend(keyed(1, 0))
		held, began := fx.claim(fx.Process, 0), time.Now()
		var reads, polls sync.WaitGroup
		reads.Go(func() {
			got := must(fx.LogRead.Records(ctx, logread.RecordsRequest{Topic: "t", Segment: seg.ID, Offset: 1, Wait: time.Second}))
			fx.wantEqual("read", got, logread.Records{Next: 1, End: true})
		})
		for range 5 {
			polls.Go(func() { fx.wantEqual("end of a long poll", fx.claim(fx.Process, time.Second).End, true) })
		}
		synctest.Wait()
		fx.seal()
		reads.Wait()
		synctest.Wait()
		p, wantCalls := fx.countedProcess("t")
		fx.wantEqual("end with a message in flight", fx.claim(p, 0).End, false)
		if p.Consume.SaveRoundTrips {
			wantCalls("1 get all")
		} else {
			wantCalls("2 get")
		}
		fx.wantEqual("in the status", must(p.Backlog.Status(ctx, "t", "s")).End, false)
		must(fx.Consume.Ack(ctx, "t", "s", testsys.Receipts(held)))
		polls.Wait()
		fx.wantEqual("time", time.Since(began), time.Duration(0))
		fx.wantEqual("end in the status", must(p.Backlog.Status(ctx, "t", "s")).End, true)
	})
}

func TestLeaderOnlyArchivesSealedTopic(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
			fx.create("t", 2)
			for range 6 {
				fx.mustSend(keyed(8, 0))
				fx.wantCode(fx.split(fx.Process, fx.Status("t").Open[0]), "")
			}
			must(fx.Scale.Run(ctx))
			fx.seal()
			time.Sleep(time.Hour)
			rep := must(fx.Scale.Run(ctx))
			st := fx.Status("t")
			fx.wantEqual("watched, open and archived", []int{rep.Watched, len(st.Open), st.Archived}, []int{0, 8, 5})
			fx.wantEqual("the next run leads", must(fx.Scale.Run(ctx)).Led, false)

			_, _, err := fx.Topics.CreateSubscription(ctx, "t", "s", topics.SubscriptionConfig{Ordering: ordering},
				topics.Start{Kind: topics.StartLatest})
			fx.wantCode(err, "")
			fx.wantEqual("consumed from the end", fx.drain(fx.Process), 0)
			must(fx.Topics.Seek(ctx, "t", "s", topics.Start{}))
			fx.wantEqual("consumed from the start", fx.drain(fx.Process), 48)
			fx.wantEqual("end in the status", must(fx.Backlog.Status(ctx, "t", "s")).End, true)
			fx.audit()
		})
	}
}

func TestBlueGreenSwitchRacesWithProduce(t *testing.T) {
	for name, mode := range idempotencyModes() {
		for _, end := range []string{"seal", "delete"} {
			t.Run(name+" "+end, func(t *testing.T) {
				eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
					point := func(to string) {
						fx.create(to, 2)
						_, _, err := fx.Topics.Link(ctx, "live", to)
						fx.wantCode(err, "")
					}
					point("t")
					_, err := fx.Delay.Seal(ctx, "live", false)
					fx.wantCode(err, queue.CodeInvalidArgument)
					req := keyed(8, 0)
					req.Topic, req.Idempotency = "live", mode
					old := fx.cachedProcess("live")
					switchOver := sync.OnceFunc(func() {
						synctest.Wait() // for the append to the other segment
						point("green")
						if end == "seal" {
							fx.seal()
						} else {
							fx.wantCode(fx.Topics.Delete(ctx, "t"), "")
						}
					})
					_, err = fx.send(slow(switchOver), req)
					fx.wantCode(err, "", queue.CodeUnavailable)
					switchOver()
					req.Idempotency = produce.Idempotency{}
					before := fx.Status("green").Messages
					must(fx.send(old, req))
					fx.wantEqual("in green", fx.Status("green").Messages-before, 8)
				})
			})
		}
	}
}
