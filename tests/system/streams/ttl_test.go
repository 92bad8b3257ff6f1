package streams

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (r *rig) hasBodies(what string, got []message, want ...string) {
	r.t.Helper()
	var bodies []string
	for _, m := range got {
		bodies = append(bodies, m.body)
	}
	if slices.Sort(bodies); !slices.Equal(bodies, want) {
		r.t.Errorf("%s has %.200q, want %q", what, bodies, want)
	}
}

// mixedDelayed produces two delayed messages in one call, of which one expires after a minute and one never does.
func (r *rig) mixedDelayed(wait time.Duration) (expiring queue.DelayedID) {
	r.create("dead", topics.Config{})
	r.create("t", topics.Config{DefaultDelay: wait})
	r.failing("t", "s")
	r.call("t", produce.Message{Key: []byte("k"), Body: []byte("expired"), TTL: time.Minute}, produce.Message{Key: []byte("other"), Body: []byte("alive")})
	waiting, _, err := r.Delay.List(r.t.Context(), "t", delay.ListOptions{Limit: 10})
	r.ok(err)
	return waiting[slices.IndexFunc(waiting, func(m delay.Message) bool { return m.Expires != 0 })].ID
}

func TestDelayedMessageThatExpiresIsNotDelivered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.mixedDelayed(30 * time.Second)
		r.pass(time.Minute)
		r.hasBodies("the subscription", r.settle("t", "s", "bug"), "alive")
		r.hasBodies("the dead-letter topic", r.read("dead"), "alive")
		r.hasBodies("the log", r.read("t"), "alive")
		peeked, err := r.Consume.Peek(t.Context(), consume.PeekRequest{Topic: "t"})
		if err != nil || len(peeked.Deliveries) != 1 {
			t.Errorf("a peek has %d deliveries: %v", len(peeked.Deliveries), err)
		}
	})
}

func TestExpiredDelayedMessageIsNeitherShownNorDeadLettered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		id := r.mixedDelayed(10 * time.Minute)
		r.pass(time.Minute)
		waiting, _, err := r.Delay.List(t.Context(), "t", delay.ListOptions{Limit: 10, Bodies: true, Unexpired: true})
		if err != nil || len(waiting) != 1 || string(waiting[0].Body) != "alive" {
			t.Errorf("the listing has %+v: %v", waiting, err)
		}
		if _, err := r.Delay.Get(t.Context(), "t", id); queue.CodeOf(err) != queue.CodeDelayedNotFound {
			t.Errorf("the message by its ID: %v", err)
		}
		r.ok(r.Delay.Seal(t.Context(), "t", true))
		r.hasBodies("the dead-letter topic", r.read("dead"), "alive")
	})
}

func TestClaimOnAPurgedMessageCannotBeExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.create("t", topics.Config{})
		r.ok(r.Topics.CreateSubscription(t.Context(), "t", "s", topics.SubscriptionConfig{}, topics.Start{}))
		sent := r.send("t", 2)
		claimed, err := r.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s"})
		r.ok(err)
		lost := func() (out []bool) {
			errs, err := r.Consume.Extend(t.Context(), "t", "s", receipts(claimed), time.Minute)
			r.ok(err)
			for _, err := range errs {
				out = append(out, queue.CodeOf(err) == queue.CodeClaimLost)
			}
			return out
		}
		r.ok(r.Topics.Truncate(t.Context(), "t", sent[3].time()))
		if got := lost(); !slices.Equal(got, []bool{true, false}) {
			t.Errorf("lost after a truncation: %v", got)
		}
		r.ok(r.Delay.Purge(t.Context(), "t"))
		if got := lost(); !slices.Equal(got, []bool{true, true}) {
			t.Errorf("lost after a purge: %v", got)
		}
	})
}

// The value "new" replaces "old", and expires while the cleaner cannot drop "old" yet.
func TestExpiryDoesNotBringBackAReplacedValue(t *testing.T) {
	for name, c := range map[string]struct {
		retention     record.Retention
		split, forked bool
	}{
		"merged":                        {},
		"in a successor":                {split: true},
		"in a successor, with an age":   {split: true, retention: record.Retention{Age: 1000 * time.Hour}},
		"beside a fork":                 {forked: true},
		"in a successor, beside a fork": {split: true, forked: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, ctx := newRig(t), t.Context()
				r.create("t", topics.Config{Compaction: record.LatestPerKey, Retention: c.retention})
				r.call("t", produce.Message{Key: []byte("k"), Body: []byte("old")})
				if c.forked {
					r.ok(r.Topics.Fork(ctx, "t", "fork", latest()))
				} else {
					r.ok(r.Topics.CreateSubscription(ctx, "t", "idle", topics.SubscriptionConfig{}, topics.Start{}))
				}
				if c.split {
					r.reshape("t", 0)
				}
				for range 32 { // a page of its own in a successor
					r.call("t", produce.Message{Key: []byte("k"), Body: []byte("new"), TTL: time.Minute})
				}
				for range 33 { // enough for a merge
					r.call("t", produce.Message{Key: []byte("k2"), Body: make([]byte, 200), TTL: 50 * time.Hour})
				}
				r.hours(30)
				if c.forked {
					r.ok(r.Topics.Delete(ctx, "fork"))
				} else {
					r.ok(r.Topics.DeleteSubscription(ctx, "t", "idle"))
				}
				r.hours(60)
				r.hasBodies("the table", r.read("t"))
				if n := r.stored(); n > 1 { // the last value of k2 may wait for the next pass
					t.Errorf("%d messages are still stored", n)
				}
			})
		})
	}
}
