package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestHeadsCloseAfterTheLastDelayedMessage(t *testing.T) {
	for how, messages := range map[string]int{"claimed": 1, "edited": 1, "cancelled": 0, "expired": 0} {
		t.Run(how, func(t *testing.T) {
			withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
				fx.create("t", 3)
				fx.subscribe("s", "")
				req := keyed(1, time.Minute)
				if how == "expired" {
					req.Messages[0].TTL = 30 * time.Second
				}
				id := must(queue.ParseDelayedID(fx.mustSend(req)[0]))
				p, wantCalls := fx.countedProcess("t")
				must(p.Delay.Seal(ctx, "t", false))
				wantCalls("5 get, 2 get all, 1 put topic, 7 query, 3 raise gate, 1 transact")
				fx.wantEqual("end of topic while a message is delayed", fx.claim(p, 0).End || must(p.Backlog.Status(ctx, "t", "s")).End, false)
				switch how {
				case "cancelled":
					fx.wantCode(p.Delay.Cancel(ctx, "t", id, ""), "")
					fx.wantSealed(0)
				case "edited":
					must(p.Delay.Edit(ctx, "t", id, delay.Edit{Delay: new(time.Duration(0))}))
				default:
					time.Sleep(time.Minute)
				}
				fx.wantEqual("consumed", fx.drain(p), messages)
				fx.wantSealed(messages)
				fx.audit()
			})
		})
	}
}

// At whichever store call the seal interrupts the request, exactly the acknowledged messages arrive.
func TestSealRacesWithProduce(t *testing.T) {
	for name, mode := range idempotencyModes() {
		// The earlier message is not delayed, is soon due, or keeps the sealed topic draining.
		for _, before := range []time.Duration{0, time.Second, time.Minute} {
			for _, wait := range []time.Duration{0, 30 * time.Second} {
				t.Run(fmt.Sprint(name, " ", before, " ", wait), func(t *testing.T) {
					eachRace(t, func(_ context.Context, fx *sealFixture, slow pausingProcess) {
						fx.create("t", 1)
						fx.mustSend(keyed(1, before))
						req := keyed(2, wait)
						req.Idempotency = mode
						var atSeal uint64
						seal := sync.OnceFunc(func() { fx.seal(); atSeal = fx.Status("t").Messages })
						ids, err := fx.send(slow(seal), req)
						seal()
						if name != "none" && queue.Is(err, queue.KindOutcomeUnknown) {
							ids, err = fx.send(fx.Process, req)
						}
						fx.wantCode(err, "", queue.CodeTopicSealed)
						fx.wantEqual("messages since the seal", fx.Status("t").Messages-atSeal, 0)
						fx.promoteAfter(2 * time.Minute)
						fx.wantSealed(1 + len(ids))
					})
				})
			}
		}
	}
}

func TestStaleProcessCannotAddDelayedMessagesAfterSealOrFence(t *testing.T) {
	for _, before := range []time.Duration{0, time.Minute} {
		for code, block := range map[queue.Code]func(*sealFixture){
			queue.CodeTopicSealed: (*sealFixture).seal,
			queue.CodeFenced:      func(fx *sealFixture) { fx.fence("a") },
		} {
			withSealFixture(t, func(_ context.Context, fx *sealFixture) {
				fx.create("t", 1)
				fx.mustSend(keyed(1, before))
				old := fx.cachedProcess("t")
				block(fx)
				_ = fx.wantRejected(old, keyed(1, time.Minute), code)
				fx.promoteAfter(2 * time.Minute)
				fx.wantEqual("messages", fx.Status("t").Messages, 1)
			})
		}
	}
}

// The write of a delayed entry arrives long after its request has ended, and the producer retries while the topic is
// being sealed.
func TestSealRacesWithLateDelayedEntry(t *testing.T) {
	eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
		fx.create("t", 1)
		fx.mustSend(keyed(1, time.Second))
		req := keyed(2, time.Minute)
		req.Idempotency = idempotencyModes()["producer"]
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put delayed", Fault: fault.Late})
		_ = fx.wantRejected(fx.processWith(plan), req, queue.CodeOutcomeUnknown)
		var ids []string
		must(slow(func() {
			plan.Release()
			ids, _ = fx.send(fx.cachedProcess("t"), req)
		}).Delay.Seal(ctx, "t", false))
		fx.promoteAfter(2 * time.Minute)
		fx.wantSealed(1 + len(ids))
	})
}

func TestSealRacesWithPromotion(t *testing.T) {
	for _, first := range []string{"seal", "promotion"} {
		t.Run(first, func(t *testing.T) {
			eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
				fx.create("t", 2)
				fx.mustSend(keyed(8, time.Second))
				time.Sleep(time.Second)
				if first == "seal" {
					must(slow(func() { fx.promoteAfter(0) }).Delay.Seal(ctx, "t", false))
				} else {
					_, _, err := delaytest.PromoteAll(ctx, slow(func() { must(fx.Topics.MarkSealed(ctx, "t", false)) }).Delay)
					fx.wantCode(err, "")
					fx.wantEqual("promoted", fx.Status("t").Messages, 8)
					fx.seal()
				}
				fx.wantSealed(8)
			})
		})
	}
}

// An edit may move the last message to a shard that the seal has already read.
func TestSealRacesWithEdit(t *testing.T) {
	for _, dead := range []int{0, 1} {
		eachRace(t, func(ctx context.Context, fx *sealFixture, slow pausingProcess) {
			fx.create("t", 1)
			fx.create("dead", 1)
			fx.subscribe("s", "dead")
			must(fx.Catalog.AddDelayShards(ctx, fx.Status("t").Map))
			id := must(queue.ParseDelayedID(fx.mustSend(keyed(1, time.Minute))[0]))
			moveTo := func(shard int) {
				for wait := 2 * time.Minute; ; wait += time.Second {
					if _, err := fx.Delay.Edit(ctx, "t", id, delay.Edit{Delay: &wait}); err != nil {
						fx.wantCode(err, queue.CodeAlreadyPromoted)
						return
					}
					f, _, err := meta.Fetch[*record.Redirect](ctx, fx.Records, record.RedirectKey(fx.Status("t").ID(), id))
					if record.DelayShard(must(f, err).Entry, 2) == shard {
						return
					}
				}
			}
			moveTo(1)
			must(slow(func() { moveTo(0) }).Delay.Seal(ctx, "t", dead > 0))
			fx.wantEqual("dead letters", fx.Status("dead").Messages, dead)
			fx.promoteAfter(time.Hour)
			fx.wantSealed(1 - dead)
		})
	}
}

func TestSealMovesDelayedMessagesToEachDeadLetterTopic(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		fx.create("t", 2)
		fx.create("dead", 2)
		fx.create("other", 1)
		ids := fx.mustSend(keyed(50, time.Minute))
		must(fx.Delay.Edit(ctx, "t", must(queue.ParseDelayedID(ids[3])), delay.Edit{Delay: new(2 * time.Minute)}))
		expiring := keyed(1, time.Minute)
		expiring.Messages[0].TTL = time.Second
		fx.mustSend(expiring)
		fx.mustSend(keyed(1, time.Second)) // becomes due, and so stays in the topic
		wantSealRejected := func() {
			_, err := fx.Delay.Seal(ctx, "t", true)
			fx.wantCode(err, queue.CodeInvalidArgument)
			fx.wantEqual("state", fx.Status("t").Topic.State, record.TopicOpen)
		}
		wantSealRejected()
		fx.subscribe("a", "dead")
		fx.subscribe("b", "dead")
		fx.subscribe("c", "other")
		fx.subscribe("without", "")
		wantSealRejected()
		fx.wantCode(fx.Topics.DeleteSubscription(ctx, "t", "without"), "")
		must(fx.Topics.Fence(ctx, "other", "a", nil))
		wantSealRejected()
		must(fx.Topics.Fence(ctx, "other", "", nil))
		fx.seal()
		must(fx.Delay.Seal(ctx, "t", true))
		fx.wantSealed(1)

		fx.wantCode(fx.Topics.Delete(ctx, "t"), "")
		got := make(map[string][]string)
		for _, name := range []string{"dead", "other"} {
			fx.audit()
			for _, d := range must(fx.cachedProcess(name).LogRead.Peek(ctx, logread.PeekRequest{Topic: name, Limit: 1000})).Deliveries {
				h := batch.Headers(d.Ref.Headers).Map()
				fx.wantEqual("reason and source", h[queue.HeaderDeadReason]+" "+h[queue.HeaderDeadSourceTopic], "topic_sealed t")
				at := name + " " + h[queue.HeaderDeadSubscription]
				got[at] = append(got[at], h[queue.HeaderDeadSourceID])
				slices.Sort(got[at])
			}
			fx.wantCode(fx.Topics.Delete(ctx, name), "")
		}
		slices.Sort(ids)
		fx.wantEqual("dead letters", got, map[string][]string{"dead a": ids, "dead b": ids, "other c": ids})
		fx.audit()
	})
}

func TestDelayedMessagesStayIfDeadLetterTopicIsDeleted(t *testing.T) {
	withSealFixture(t, func(ctx context.Context, fx *sealFixture) {
		fx.create("t", 1)
		fx.create("dead", 1)
		fx.subscribe("s", "dead")
		fx.mustSend(keyed(3, time.Minute))
		p := fx.processPausedAt(fault.Rule{Op: "append", Nth: 1}, func() { fx.wantCode(fx.Topics.Delete(ctx, "dead"), "") })
		_, err := p.Delay.Seal(ctx, "t", true)
		fx.wantCode(err, queue.CodeInvalidArgument)
		fx.promoteAfter(time.Second)
		fx.promoteAfter(time.Minute)
		fx.wantSealed(3)
	})
}
