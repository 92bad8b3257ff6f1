package produce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Between two attempts, a delivery time may pass or come within max_delay.
func TestRetryWithDeliverAtGetsTheFirstResult(t *testing.T) {
	allowed := topics.Config{Delays: "allowed", MaxDelay: 20 * time.Second, DedupWindow: time.Hour}
	for name, c := range map[string]struct {
		config  topics.Config
		ahead   time.Duration
		dedupID string
		// stored counts the timed message too, unless it is rejected.
		stored int
	}{
		"passes":                    {allowed, 10 * time.Second, "", 2},
		"passes, with a dedup ID":   {allowed, 10 * time.Second, "d", 2},
		"has passed":                {allowed, -time.Hour, "", 2},
		"comes within max_delay":    {allowed, 40 * time.Second, "", 1},
		"passes on a plain topic":   {topics.Config{Delays: "ignored"}, 10 * time.Second, "", 1},
		"has passed on plain topic": {topics.Config{Delays: "ignored"}, -time.Hour, "", 2},
	} {
		for _, idempotency := range []produce.Idempotency{{ProducerID: "p", Sequence: 1}, {IdempotencyKey: "k", BodyHash: "00"}} {
			t.Run(name+"/"+idempotency.ProducerID+idempotency.IdempotencyKey, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", c.config)
				req := produce.Request{Topic: "t", Idempotency: idempotency, Messages: []produce.Message{
					{Body: []byte("timed"), DeliverAt: f.Millis().Add(c.ahead), DedupID: c.dedupID}, {Body: []byte("plain")},
				}}
				first := f.mustProduce(req)
				if run := first.Runs[0]; run.Err == nil && run.Visible != max(req.Messages[0].DeliverAt, f.Millis()) {
					t.Errorf("the message is visible at %v, want %v or now", run.Visible, req.Messages[0].DeliverAt)
				}
				f.Advance(30 * time.Second)
				again, err := f.newProducer().Produce(t.Context(), req)
				f.Must(err)
				if !slices.Equal(ids(again), ids(first)) {
					t.Errorf("the retry got %v, want %v", ids(again), ids(first))
				}
				if got := len(f.bodies("t")) + len(f.entries("t")); got != c.stored {
					t.Errorf("%d messages are stored, want %d", got, c.stored)
				}
			})
		}
	}
}

func TestMessagesWithOneDeliverAtKeepTheOrderOfTheirProducer(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{Delays: "allowed", MaxDelay: queue.MaxMaxDelay, MinSegments: 4})
	due := f.Millis().Add(queue.MaxMaxDelay)
	var want []queue.EntryID
	for n := range uint64(30) {
		result := f.mustProduce(produce.Request{
			Topic: "t", Idempotency: produce.Idempotency{ProducerID: "p", Sequence: n + 1}, Messages: []produce.Message{{DeliverAt: due}},
		})
		want = append(want, result.Runs[0].Delayed.Entry)
		f.Advance(time.Millisecond << n)
	}
	entries := f.entries("t")
	for i, e := range entries {
		if e.ID != want[i] || e.Slots[0] != entries[0].Slots[0] {
			t.Errorf("entry %d is %s in slot %d, want %s in slot %d", i, e.ID, e.Slots[0], want[i], entries[0].Slots[0])
		}
	}
}

func TestForwardedRequestWithAPastDeliverAtIsStoredOnce(t *testing.T) {
	withGroups(t, system.Deps{}, topics.Config{Delays: "allowed", DedupWindow: time.Hour}, func(f *groupFixture) {
		owner, calls := f.newProducer(), 0
		sender := f.newSender(&fixedRouter{serve: func(ctx context.Context, request []byte) ([]byte, error) {
			calls++
			_, _ = owner.ServeAppend(ctx, request)
			return nil, context.DeadlineExceeded // the response is lost
		}})
		for _, dedupID := range []string{"", "d"} {
			m := produce.Message{Body: fmt.Append(nil, "m", dedupID), DeliverAt: 1, DedupID: dedupID}
			result, err := sender.Produce(f.t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{m}})
			if err != nil || result.Runs[0].Err != nil || result.Runs[0].Delayed != nil {
				t.Fatalf("got %+v, %v; want an appended message", result, err)
			}
		}
		if got := f.bodies("t"); len(got) != 2 || calls != 2 {
			t.Errorf("after %d calls the topic has %v, want 2 calls and 2 messages", calls, got)
		}
	})
}

func TestDeliverAtPinsItsTimeWithOneWrite(t *testing.T) {
	for _, ahead := range []time.Duration{-time.Second, time.Second} {
		f := newFixture(t)
		f.createTopic("t", topics.Config{Delays: "allowed"})
		req := produce.Request{
			Topic: "t", Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}, Messages: []produce.Message{{DeliverAt: f.Millis().Add(ahead)}},
		}
		if cost := f.Count(func() { f.Must(f.TrySend(req)) }); cost.Ops("put attempt") != 1 {
			t.Errorf("a time %v ahead costs\n%s\nwant one write of the attempt record", ahead, cost)
		}
	}
}
