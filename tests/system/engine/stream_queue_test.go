package engine

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// createQueue creates the topic "q" with the subscription "s", three ready messages and two delayed ones.
func (fx *streamFixture) createQueue() {
	fx.CreateTopic("q", topics.Config{Delays: "allowed"})
	fx.Must(fx.Topics.CreateSubscription(fx.T.Context(), "q", "s", topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	fx.send("q", 1)
	fx.sendBatch("q", delayedBy("old", time.Minute), delayedBy("old", 2*time.Minute))
}

func delayedBy(body string, d time.Duration) produce.Message {
	return produce.Message{Body: []byte(body), Delay: d, HasDelay: true}
}

// describeQueue returns the part of describe's output that pauses and purges change.
func (fx *streamFixture) describeQueue(st topics.Status) string {
	paused := map[bool]string{true: "paused"}
	text := paused[st.Topic.Paused]
	if n := len(fx.listDelayed(st.Name)); n > 0 {
		text += fmt.Sprintf(",%ddelayed", n)
	}
	if sub := st.Subscriptions["s"]; sub != nil {
		got, err := fx.Backlog.Status(fx.T.Context(), st.Name, "s")
		fx.Must(err)
		text += fmt.Sprintf(",s:%d%s", got.Ready, paused[sub.Paused])
	}
	return text
}

func (fx *streamFixture) listDelayed(topic string) []delay.Message {
	all, _, err := fx.Delay.List(fx.T.Context(), topic, delay.ListOptions{Limit: 100})
	fx.Must(err)
	if n, _, err := fx.Delay.Count(fx.T.Context(), topic, 100); err != nil || n != len(all) {
		fx.T.Fatalf("List returned %d delayed messages, but Count returned %d, %v", len(all), n, err)
	}
	return all
}

// withTwoProcesses runs test in a synctest bubble, on the topic of createQueue. other is a second process.
func withTwoProcesses(t *testing.T, test func(fx *streamFixture, other *testsys.Process)) {
	profile := testsys.ProfileAmong(t, system.PostgreSQL(), system.AWSProcess(), system.Lambda())
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		fx := &streamFixture{System: s, bodySize: defaultBodySize}
		fx.createQueue()
		test(fx, fx.NewProcess())
	})
}

func (fx *streamFixture) claimOne(p *testsys.Process, wait time.Duration, ack ...queue.Receipt) consume.Claimed {
	got, err := p.Consume.Claim(fx.T.Context(), consume.ClaimRequest{Topic: "q", Subscription: "s", MaxMessages: 1, Wait: wait, Ack: ack})
	fx.Must(err)
	return got
}

func TestPauseBlocksClaimsUntilResumed(t *testing.T) {
	for name, pause := range map[string]func(*streamFixture, bool){
		"topic":        func(fx *streamFixture, on bool) { fx.Must(fx.Topics.Pause(fx.T.Context(), "q", on)) },
		"subscription": func(fx *streamFixture, on bool) { fx.Must(fx.Topics.PauseSubscription(fx.T.Context(), "q", "s", on)) },
	} {
		t.Run(name, func(t *testing.T) {
			withTwoProcesses(t, func(fx *streamFixture, other *testsys.Process) {
				held := fx.claimOne(other, 0)
				pause(fx, true)
				fx.send("q", 1)
				began := time.Now()
				got := fx.claimOne(other, time.Second, testsys.Receipts(held)...)
				if !got.Paused || len(got.Deliveries) > 0 || got.Acked[0] != nil || time.Since(began) != time.Second {
					fx.T.Fatalf("got %+v after %v, want an empty, paused claim after 1s with the ack accepted", got, time.Since(began))
				}
				began = time.Now()
				for range 3 {
					go func() {
						if got := fx.claimOne(fx.Process, time.Second); got.Paused || len(got.Deliveries) != 1 || time.Since(began) != 0 {
							fx.T.Errorf("got %+v %v after resuming, want one message at once", got, time.Since(began))
						}
					}()
				}
				synctest.Wait()
				pause(fx, false)
			})
		})
	}
}

func TestPurgeOfSubscriptionKeepsTopicAndDelayedMessages(t *testing.T) {
	withTwoProcesses(t, func(fx *streamFixture, other *testsys.Process) {
		fx.claimOne(other, 0)
		if n, err := fx.Backlog.Purge(fx.T.Context(), "q", "s"); n != 3 || err != nil || len(fx.claimOne(other, 0).Deliveries) > 0 {
			fx.T.Fatalf("Purge = %d, %v; want 3, and nothing left to claim", n, err)
		}
		time.Sleep(time.Hour)
		if len(fx.drain("q", "s")) != 2 || len(fx.drain("q", "new")) != 5 {
			fx.T.Error("want the 2 delayed messages for the purged subscription, and all 5 for a new one")
		}
	})
}

// Messages become due throughout the purge, and a process with a cached map promotes them.
func TestPurgeRacesWithPromotion(t *testing.T) {
	withTwoProcesses(t, func(fx *streamFixture, other *testsys.Process) {
		const step = 100 * time.Millisecond
		ctx, stop := context.WithCancel(fx.T.Context())
		defer time.Sleep(step)
		defer stop()
		for i := range time.Duration(100) {
			fx.sendBatch("q", delayedBy("old", (i+1)*step))
		}
		go func() {
			for ; ctx.Err() == nil; time.Sleep(step) {
				_, _, _ = delaytest.PromoteAll(ctx, other.Delay)
			}
		}()
		synctest.Wait()
		if n, more, err := fx.Delay.Purge(ctx, "q"); n != 105 || more || err != nil {
			fx.T.Errorf("Purge = %d, %t, %v; want 105, false", n, more, err)
		}
		fx.Process = other
		fx.sendBatch("q", delayedBy("new", step))
		time.Sleep(5 * time.Second)
		if got := fx.drain("q", "s"); len(got) != 1 || got[0].body != "new" {
			fx.T.Errorf(`got %v after the purge, want only the message "new"`, got)
		}
	})
}

// Neither edits nor clock changes affect which messages a purge removes, and their storage is freed.
func TestPurgeRemovesDelayedMessages(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		fx, ctx, edit := newStreamFixture(t), t.Context(), delay.Edit{Delay: new(5 * time.Minute)}
		fx.createQueue()
		old := fx.listDelayed("q")
		fx.Must(fx.Delay.Edit(ctx, "q", old[0].ID, edit))
		fx.Advance(time.Minute)
		fx.Must(delaytest.PromoteAll(ctx, fx.Delay)) // removes the entry from before the edit
		fx.Must(fx.Delay.Purge(ctx, "q"))
		for _, m := range old {
			fx.wantError(errOf(fx.Delay.Edit(ctx, "q", m.ID, edit)), queue.CodeDelayedNotFound, "")
		}
		fx.Advance(-time.Minute)
		fx.sendBatch("q", delayedBy("new", time.Minute))
		fx.Must(fx.Delay.Edit(ctx, "q", fx.listDelayed("q")[0].ID, edit))
		fx.Must(fx.Delay.Seal(ctx, "q", false))
		fx.Advance(10 * time.Minute)
		if got := fx.drain("q", "s"); len(got) != 1 || got[0].body != "new" || !fx.claimOne(fx.Process, 0).End {
			t.Errorf(`got %v after the purge, want only the message "new" and then the end of the topic`, got)
		}
		fx.compactHours(4)
		fx.audit()
		if slices.ContainsFunc(fx.Records.All(), func(item meta.Item) bool { return item.Record.Kind() == meta.KindDelayed }) {
			t.Error("a delayed entry is left in the store")
		}
	})
}

func TestPurgeRemovesMoreMessagesThanItCounts(t *testing.T) {
	withTwoProcesses(t, func(fx *streamFixture, _ *testsys.Process) {
		for range 11 {
			fx.sendBatch("q", slices.Repeat([]produce.Message{delayedBy("old", time.Minute)}, 1000)...)
		}
		if n, more, err := fx.Delay.Purge(fx.T.Context(), "q"); n != 10_003 || !more || err != nil {
			fx.T.Errorf("Purge = %d, %t, %v; want 10003, true", n, more, err)
		}
		fx.Must(fx.Topics.DeleteEmpty(fx.T.Context(), "q"))
	})
}

func TestAbandonedPurgeKeepsMessages(t *testing.T) {
	withTwoProcesses(t, func(fx *streamFixture, _ *testsys.Process) {
		fx.Must(fx.Topics.BeginPurge(fx.T.Context(), "q"))
		time.Sleep(2 * time.Minute)
		if len(fx.drain("q", "s")) != 5 {
			fx.T.Error("the abandoned purge has lost messages")
		}
	})
}

// beforeIndexRead calls do before each query of the delayed index.
type beforeIndexRead struct {
	meta.Store
	index string
	do    func()
}

func (s beforeIndexRead) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.index {
		s.do()
	}
	return s.Store.Query(ctx, q)
}

func TestDeleteEmptyRejectsNonEmptyTopics(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.populate()
	fx.wantError(fx.Topics.DeleteEmpty(ctx, "f"), queue.CodeTopicNotEmpty, "stored") // has only inherited messages
	fx.createQueue()
	fx.Must(fx.Topics.Truncate(ctx, "q", latest()))
	fx.wantError(fx.Topics.DeleteEmpty(ctx, "q"), queue.CodeTopicNotEmpty, "delayed")
	late := fx.processOn(beforeIndexRead{fx.Records, record.DelayedPK(fx.Status("q").ID(), 0), func() {
		fx.reshape("q", 0)
		fx.Advance(time.Hour)
		fx.Must(delaytest.PromoteAll(ctx, fx.Delay))
	}})
	fx.wantError(late.Topics.DeleteEmpty(ctx, "q"), queue.CodeTopicNotEmpty, "stored")
}
