package streams

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// queue makes the topic q with the subscription s, three messages and two delayed ones.
func (r *rig) queue() {
	r.create("q", topics.Config{Delays: "allowed"})
	r.ok(r.Topics.CreateSubscription(r.t.Context(), "q", "s", topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	r.send("q", 1)
	r.call("q", delayedBy("old", time.Minute), delayedBy("old", 2*time.Minute))
}

func delayedBy(body string, d time.Duration) produce.Message {
	return produce.Message{Body: []byte(body), Delay: d, HasDelay: true}
}

// asQueue is the part of a picture that pauses and purges change.
func (r *rig) asQueue(st topics.Status) string {
	paused := map[bool]string{true: "paused"}
	text := paused[st.Topic.Paused]
	if n := len(r.waiting(st.Name)); n > 0 {
		text += fmt.Sprintf(",%ddelayed", n)
	}
	if sub := st.Subscriptions["s"]; sub != nil {
		got, err := r.Consume.Status(r.t.Context(), st.Name, "s")
		r.ok(err)
		text += fmt.Sprintf(",s:%d%s", got.Ready, paused[sub.Paused])
	}
	return text
}

func (r *rig) waiting(topic string) []delay.Message {
	all, _, err := r.Delay.List(r.t.Context(), topic, delay.ListOptions{Limit: 100})
	r.ok(err)
	if n, _, err := r.Delay.Count(r.t.Context(), topic, 100); err != nil || n != len(all) {
		r.t.Fatalf("%d are listed, and %d counted: %v", len(all), n, err)
	}
	return all
}

// fleet runs a test on the queue, in the time of testing/synctest; other is a second process.
func fleet(t *testing.T, test func(r *rig, other *system.System)) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		d := system.Deps{Meta: r.store, Blob: r.blob, IDs: r.ids, Shared: true}
		r.System = system.New(d)
		r.queue()
		test(r, system.New(d))
	})
}

func (r *rig) claimOne(s *system.System, wait time.Duration, ack ...queue.Receipt) consume.Claimed {
	got, err := s.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: "q", Subscription: "s", MaxMessages: 1, Wait: wait, Ack: ack})
	r.ok(err)
	return got
}

func TestPause(t *testing.T) {
	for name, pause := range map[string]func(*rig, bool){
		"topic":        func(r *rig, on bool) { r.ok(r.Topics.Pause(r.t.Context(), "q", on)) },
		"subscription": func(r *rig, on bool) { r.ok(r.Topics.PauseSubscription(r.t.Context(), "q", "s", on)) },
	} {
		t.Run(name, func(t *testing.T) {
			fleet(t, func(r *rig, other *system.System) {
				held := r.claimOne(other, 0)
				pause(r, true)
				r.send("q", 1)
				began := time.Now()
				got := r.claimOne(other, time.Second, receipts(held)...)
				if !got.Paused || len(got.Deliveries) > 0 || got.Acked[0] != nil || time.Since(began) != time.Second {
					r.t.Fatalf("%+v after %v", got, time.Since(began))
				}
				began = time.Now()
				for range 3 {
					go func() {
						if got := r.claimOne(r.System, time.Second); got.Paused || len(got.Deliveries) != 1 || time.Since(began) != 0 {
							r.t.Errorf("%+v, %v after the pause", got, time.Since(began))
						}
					}()
				}
				synctest.Wait()
				pause(r, false)
			})
		})
	}
}

func TestPurgeSubscription(t *testing.T) {
	fleet(t, func(r *rig, other *system.System) {
		r.claimOne(other, 0)
		if n, err := r.Consume.Purge(r.t.Context(), "q", "s"); n != 3 || err != nil || len(r.claimOne(other, 0).Deliveries) > 0 {
			r.t.Fatal(n, err)
		}
		if time.Sleep(time.Hour); len(r.drain("q", "s")) != 2 || len(r.drain("q", "new")) != 5 {
			r.t.Error("the delayed messages are to come, and the topic is to keep all")
		}
	})
}

// TestPurgeBesidePromotion: messages fall due all through a purge, and a process with a cached map promotes them.
func TestPurgeBesidePromotion(t *testing.T) {
	fleet(t, func(r *rig, other *system.System) {
		const step = 100 * time.Millisecond
		ctx, stop := context.WithCancel(r.t.Context())
		defer time.Sleep(step)
		defer stop()
		for i := range time.Duration(100) {
			r.call("q", delayedBy("old", (i+1)*step))
		}
		go func() {
			for ; ctx.Err() == nil; time.Sleep(step) {
				_, _, _ = other.Delay.PromoteAll(ctx)
			}
		}()
		synctest.Wait()
		if n, more, err := r.Delay.Purge(ctx, "q"); n != 105 || more || err != nil {
			r.t.Error(n, err)
		}
		r.System = other
		r.call("q", delayedBy("new", step))
		time.Sleep(5 * time.Second)
		if got := r.drain("q", "s"); len(got) != 1 || got[0].body != "new" {
			r.t.Errorf("after the purge come %v", got)
		}
	})
}

// TestPurgeDelayed: edits and clocks change nothing about which messages a purge takes, and their storage is freed.
func TestPurgeDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, ctx, edit := newRig(t), t.Context(), delay.Edit{Delay: new(5 * time.Minute)}
		r.queue()
		old := r.waiting("q")
		r.ok(r.Delay.Edit(ctx, "q", old[0].ID, edit))
		r.pass(time.Minute)
		r.ok(r.Delay.PromoteAll(ctx)) // removes its first entry
		r.ok(r.Delay.Purge(ctx, "q"))
		for _, m := range old {
			r.refused(errOf(r.Delay.Edit(ctx, "q", m.ID, edit)), queue.CodeDelayedNotFound, "")
		}
		r.pass(-time.Minute)
		r.call("q", delayedBy("new", time.Minute))
		r.ok(r.Delay.Edit(ctx, "q", r.waiting("q")[0].ID, edit))
		r.ok(r.Delay.Seal(ctx, "q", false))
		r.pass(10 * time.Minute)
		if got := r.drain("q", "s"); len(got) != 1 || got[0].body != "new" || !r.claimOne(r.System, 0).End {
			t.Errorf("after the purge come %v, or no end", got)
		}
		r.hours(4)
		if r.audit(); slices.ContainsFunc(r.store.All(), func(item meta.Item) bool { return item.Record.Kind() == meta.KindDelayed }) {
			t.Error("an entry is left")
		}
	})
}

func TestPurgeOfMoreThanItCounts(t *testing.T) {
	fleet(t, func(r *rig, _ *system.System) {
		for range 11 {
			r.call("q", slices.Repeat([]produce.Message{delayedBy("old", time.Minute)}, 1000)...)
		}
		if n, more, err := r.Delay.Purge(r.t.Context(), "q"); n != 10_003 || !more || err != nil {
			r.t.Error(n, more, err)
		}
		r.ok(r.Topics.DeleteEmpty(r.t.Context(), "q"))
	})
}

func TestAbandonedPurge(t *testing.T) {
	fleet(t, func(r *rig, _ *system.System) {
		r.ok(r.Topics.BeginPurge(r.t.Context(), "q"))
		if time.Sleep(2 * time.Minute); len(r.drain("q", "s")) != 5 {
			r.t.Error("messages are missing")
		}
	})
}

// meddled lets something happen before the delayed index is read.
type meddled struct {
	meta.Store
	index string
	do    func()
}

func (s meddled) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.index {
		s.do()
	}
	return s.Store.Query(ctx, q)
}

func TestDeleteEmptyRefuses(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.scene()
	r.refused(r.Topics.DeleteEmpty(ctx, "f"), queue.CodeTopicNotEmpty, "stored") // which only inherits
	r.queue()
	r.ok(r.Topics.Truncate(ctx, "q", latest()))
	r.refused(r.Topics.DeleteEmpty(ctx, "q"), queue.CodeTopicNotEmpty, "delayed")
	late := r.process(meddled{r.store, record.DelayedPK(r.status("q").ID(), 0), func() {
		r.reshape("q", 0)
		r.pass(time.Hour)
		r.ok(r.Delay.PromoteAll(ctx))
	}})
	r.refused(late.Topics.DeleteEmpty(ctx, "q"), queue.CodeTopicNotEmpty, "stored")
}
