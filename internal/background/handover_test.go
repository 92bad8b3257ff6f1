package background

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func newHandover(t *testing.T, records meta.Store) *Handover {
	return &Handover{Meta: records, IDs: seed.IDs(t), Hub: notify.NewHub(), Waker: trigger.NewWaker(nil, time.Now), Timers: new(activity.Timers)}
}

func TestHandoverOfManyTopicsSurvivesFaults(t *testing.T) {
	const topics = 3000 // several slots
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		records := fault.Meta(memmeta.New(t), plan)
		from, to := newHandover(t, records), newHandover(t, records)
		due := make(map[queue.TopicID]queue.Millis)
		for i := range topics {
			id := queue.TopicID(from.IDs.ID())
			from.Waker.Enqueue(trigger.Event{TopicID: id, Topic: fmt.Sprint("queue-", i), Subscription: "s"})
			due[id] = queue.Millis(1 + i)
			from.Timers.Set(id, due[id])
		}
		for range 2 { // at most one attempt fails
			_, _ = from.Send(t.Context(), true)
			_ = to.Receive(t.Context())
		}
		if events, times := to.Waker.Dequeue(), to.Timers.TakeAll(); len(events) != topics || !maps.Equal(times, due) {
			t.Errorf("the leader has %d events and %d due times, want %d of each", len(events), len(times), topics)
		}
		plan.Heal()
		if err := to.Receive(t.Context()); err != nil || len(to.Waker.Dequeue()) > 0 {
			t.Errorf("got %v or further events, want free slots", err)
		}
	}, fault.FailBefore, fault.FailAfter)
}

// readCounter counts the calls of GetAll.
type readCounter struct {
	meta.Store
	reads int
}

func (c *readCounter) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	c.reads++
	return c.Store.GetAll(ctx, keys)
}

func TestLeaderPollsForHandoversOnlyWithoutSignals(t *testing.T) {
	for reliable, want := range map[bool]int{true: 1, false: 30} {
		faketime.Test(t, func(t *testing.T) {
			records := &readCounter{Store: memmeta.New(t)}
			w := New(Deps{Handover: newHandover(t, records), Logger: slog.New(slog.DiscardHandler)})
			w.Handover.Hub.SetReliable(reliable)
			ctx, cancel := context.WithTimeout(t.Context(), 59*time.Second)
			defer cancel()
			w.handoverLoop(ctx)
			if records.reads != want {
				t.Errorf("reliable signals %v: got %d reads in a minute, want %d", reliable, records.reads, want)
			}
		})
	}
}
