package compact_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A key whose first message fails keeps all messages from there on until they are too old, however far the other keys
// have come. Then the key continues with its next message.
func TestRetentionWaitsForBlockedKey(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: 24 * time.Hour, Consumed: time.Hour}))
	cfg := topics.SubscriptionConfig{Ordering: record.OrderingKey, MaxInFlight: 10_000}
	f.Subscribe("one", "sub", cfg)
	const all, first, every = 400, 105, 10 // from first on, every tenth message has the slow key
	isSlow := func(off queue.Offset) bool { return off >= first && (off-first)%every == 0 }
	for i := range all {
		key := fmt.Sprintf("k%d", i%every)
		if isSlow(queue.Offset(i)) {
			key = "slow"
		}
		f.Send("one", produce.Message{Key: []byte(key), Body: []byte("x")})
	}
	// claim claims all available messages. It acks them, except that it calls slow for those of the slow key.
	claim := func(slow func([]queue.Receipt) error) (got int) {
		for {
			c, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 1})
			if err != nil {
				t.Fatal(err)
			}
			if len(c.Deliveries) == 0 {
				return got
			}
			d := c.Deliveries[0]
			one := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
			got++
			if isSlow(d.Offset) {
				err = slow(one)
			} else {
				_, err = f.Consume.Ack(t.Context(), "one", "sub", one)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	fail := func(one []queue.Receipt) error {
		_, err := f.Consume.Release(t.Context(), "one", "sub", one, consume.ReleaseOptions{Delay: 10 * time.Hour, HasDelay: true})
		return err
	}
	const slow = (all-first-1)/every + 1
	if got := claim(fail); got != all-slow+1 {
		t.Errorf("%d messages were delivered, want those of the other keys and one", got)
	}
	f.runForHours(4)
	left := f.read("one")
	for id := range left {
		if id.Offset < first {
			t.Errorf("message %d is left", id.Offset)
			break
		}
	}
	if len(left) != all-first {
		t.Errorf("%d messages are left, want all %d from the failed one on", len(left), all-first)
	}
	f.runForHours(22)
	if left := f.read("one"); len(left) != 0 {
		t.Errorf("%d messages are left that are too old", len(left))
	}
	if kept := f.retained("one"); kept.Unread["sub"] != slow {
		t.Errorf("unread %v, want the %d of the slow key", kept.Unread, slow)
	}
	f.Send("one", produce.Message{Key: []byte("slow"), Body: []byte("y")})
	if got := claim(func(one []queue.Receipt) error {
		_, err := f.Consume.Ack(t.Context(), "one", "sub", one)
		return err
	}); got != 1 {
		t.Errorf("%d messages were delivered after that, want the new one", got)
	}
	f.Audit()
}

// consumedByMany returns a fixture whose topic has one message, which the given number of subscriptions have finished.
func consumedByMany(t *testing.T, subscriptions int) *fixture {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
	f.Send("one", produce.Message{Body: []byte("x")})
	for i := range subscriptions {
		f.Must(f.Topics.CreateSubscription(t.Context(), "one", fmt.Sprint("s", i), topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartLatest}))
	}
	return f
}

func TestRetentionDropsConsumedWithMostSubscriptions(t *testing.T) {
	f := consumedByMany(t, queue.MaxSubscriptions-1)
	f.Subscribe("one", "a-slow-one", topics.SubscriptionConfig{})
	for _, want := range []uint64{1, 0} {
		f.Advance(time.Hour)
		f.run()
		if st := f.Status("one"); st.Messages != want || st.Unbounded() {
			t.Errorf("%d messages are left, want %d; unbounded: %v", st.Messages, want, st.Unbounded())
		}
		f.consumeUpTo("one", "a-slow-one", 1)
	}
}

func TestRetentionYieldsToNewReaders(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"seek":             func(f *fixture) { f.Must(f.Topics.Seek(f.T.Context(), "one", "s7", topics.Start{})) },
		"new subscription": func(f *fixture) { f.Subscribe("one", "new", topics.SubscriptionConfig{}) },
	} {
		t.Run(name, func(t *testing.T) {
			f := consumedByMany(t, 10)
			f.Advance(time.Hour)
			store := &stallingStore{Store: f.Records, match: record.Truncate{}.Name(), meanwhile: func() { change(f) }}
			f.Must(f.compactor(store, f.Objects).Run(t.Context()))
			f.runForHours(1)
			if left := len(f.read("one")); !store.stalled || left != 1 {
				t.Errorf("%d messages are left, want 1; a drop was attempted: %t", left, store.stalled)
			}
		})
	}
}

func TestRetentionKeepsARunningMessageThatASeekHasPassed(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{VisibilityTimeout: 6 * time.Hour})
	f.Send("one", produce.Message{Body: []byte("running")})
	f.Claim("one", "sub", 1)
	f.Must(f.Topics.Seek(t.Context(), "one", "sub", topics.Start{Kind: topics.StartLatest}))
	f.runForHours(5)
	if left := len(f.read("one")); left != 1 {
		t.Errorf("%d messages are left while the claim is live, want 1", left)
	}
	f.runForHours(26)
	if left := len(f.read("one")); left != 0 {
		t.Errorf("%d messages are left after the claim has expired, want 0", left)
	}
}

// Uploads are deleted with their messages, but not before the last URLs to them have expired.
func TestRetentionDeletesUploadsAfterURLsExpire(t *testing.T) {
	for name, retention := range map[string]topics.Retention{
		"age": {Age: time.Hour}, "consumed": {Consumed: time.Hour}, "bytes": {Bytes: queue.MinRetentionBytes},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("one", withRetention(retention))
			f.Subscribe("one", "sub", topics.SubscriptionConfig{})
			var uploads []string
			for range 4 {
				uploads = append(uploads, f.upload("one", strings.Repeat("x", queue.MinRetentionBytes/2)))
			}
			f.Must(f.submit("one", uploads...))
			f.Advance(time.Hour - time.Minute)
			got, err := f.Consume.Claim(t.Context(), consume.ClaimRequest{
				Topic: "one", Subscription: "sub", MaxMessages: 10, ByReference: true,
			})
			if err != nil || len(got.Deliveries) != len(uploads) {
				t.Fatalf("%d deliveries, %v", len(got.Deliveries), err)
			}
			until := make(map[string]queue.Millis)
			var done []queue.Receipt
			for _, d := range got.Deliveries {
				until[strings.TrimPrefix(d.Presigned.URL, "/")] = d.PresignedExpires
				done = append(done, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1})
			}
			f.Must(f.Consume.Ack(t.Context(), "one", "sub", done))
			dropped := false // while URLs are valid
			for range 60 {
				there, now := f.ObjectKeys(), f.Millis()
				for object, expires := range until {
					if expires > now && !slices.Contains(there, object) {
						t.Fatalf("%s is gone %v before its URL expires", object, expires.Sub(now))
					}
					dropped = dropped || expires > now && len(f.retained("one").Dropped) > 0
				}
				f.Advance(5 * time.Minute)
				f.run()
			}
			want := 0
			if retention.Bytes > 0 {
				want = 2
			}
			if n := len(f.ObjectKeys()); n != want || !dropped {
				t.Errorf("%d uploads are left, want %d; messages were dropped while URLs were valid: %v", n, want, dropped)
			}
			f.Audit()
		})
	}
}

// Messages that a filter has skipped count as consumed. Those of a flooding key that a fair subscription has postponed
// do not.
func TestRetentionCountsFilteredMessagesAsConsumed(t *testing.T) {
	filter, _ := queue.ParseFilter([]string{"wanted"})
	for left, cfg := range map[int]topics.SubscriptionConfig{0: {Filter: filter}, 51: {Fair: true, MaxInFlightPerKey: 2}} {
		f := newFixture(t)
		f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Hour}))
		f.Subscribe("one", "sub", cfg)
		f.Send("one", slices.Repeat([]produce.Message{{Key: []byte("noisy"), Body: []byte("x")}}, 50)...)
		f.Send("one", produce.Message{Body: []byte("x"), Headers: map[string]string{"wanted": "1"}})
		f.consumeUpTo("one", "sub", 1)
		f.runForHours(26)
		if got := len(f.read("one")); got != left {
			t.Errorf("%d messages are left, want %d", got, left)
		}
	}
}

// agedOut returns a fixture whose topic "one" has the subscriptions "late" and "idle", and three aged-out messages that
// the compactor has not dropped yet.
func agedOut(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.Subscribe("one", "late", topics.SubscriptionConfig{})
	f.Subscribe("one", "idle", topics.SubscriptionConfig{})
	for range 3 {
		f.Send("one", produce.Message{Body: []byte("old")})
	}
	f.Advance(70 * time.Minute)
	return f
}

func (f *fixture) wantDroppedUnread(subscription string, want uint64) {
	f.T.Helper()
	if st, err := f.Backlog.Status(f.T.Context(), "one", subscription); err != nil || st.Dropped != want {
		f.T.Errorf("%s has lost %d messages, %v; want %d", subscription, st.Dropped, err, want)
	}
}

func claimLate(ctx context.Context, sys *testsys.Process) (consume.Claimed, error) {
	return sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: "one", Subscription: "late"})
}

func TestClaimCountsAgedMessages(t *testing.T) {
	f := agedOut(t)
	f.Send("one", produce.Message{Body: []byte("new")})
	var reported uint64
	sys := f.NewProcess(func(d *system.Deps) {
		d.Dropped = func(_ map[record.DropReason]record.Dropped, unread uint64) { reported += unread }
	})
	if got, err := claimLate(t.Context(), sys); err != nil || len(got.Deliveries) != 1 || reported != 3 {
		t.Fatalf("claimed %v, %v; the metric has %d, want 3", got.Deliveries, err, reported)
	}
	f.wantDroppedUnread("late", 3)
	f.run()
	f.wantDroppedUnread("late", 3)
	f.wantDroppedUnread("idle", 3)
}

// A claim, or the compactor, is interrupted at each of its store calls.
func TestAgedMessagesAreCountedOnce(t *testing.T) {
	claim := func(f *fixture, plan *fault.Plan) {
		_, _ = claimLate(t.Context(), f.NewProcess(testsys.WithMeta(fault.Meta(f.Records, plan)))) // the plan may make it fail
	}
	compactor := func(f *fixture, plan *fault.Plan) {
		if _, err := f.compactor(fault.Meta(f.Records, plan), f.Objects).Run(t.Context()); err != nil {
			t.Error(err)
		}
		if n := f.retained("one").Dropped[record.DropAge].Messages; n != 3 {
			t.Errorf("the claim kept the compactor from dropping: %d of 3 messages, want 3", n)
		}
	}
	take := func(f *fixture) { f.consumeUpTo("one", "late", 10) }
	for name, c := range map[string]struct {
		call      func(*fixture, *fault.Plan)
		fault     fault.Fault
		meanwhile func(*fixture)
	}{
		"drop during claim":  {claim, fault.Delay, func(f *fixture) { f.run() }},
		"claim during claim": {claim, fault.Delay, take},
		"claim during drop":  {compactor, fault.Delay, take},
		"failure before":     {claim, fault.FailBefore, func(*fixture) {}},
		"failure after":      {claim, fault.FailAfter, func(*fixture) {}},
	} {
		t.Run(name, func(t *testing.T) {
			for at, calls := 1, 1; at <= calls; at++ {
				f := agedOut(t)
				plan := fault.NewPlan(fault.Options{Before: func(context.Context) { c.meanwhile(f) }}, fault.Rule{Nth: at, Fault: c.fault})
				c.call(f, plan)
				calls = max(calls, len(plan.Calls()))
				take(f)
				f.runForHours(1)
				f.wantDroppedUnread("late", 3)
				f.wantDroppedUnread("idle", 3)
			}
		})
	}
}

// A process that has not yet seen a raise of the retention age does not skip the messages that the raise saves.
func TestCachedAgeSkipsNothing(t *testing.T) {
	f := agedOut(t)
	other := f.NewProcess()
	f.Must(other.Catalog.Open(t.Context(), "one"))
	age := 24 * time.Hour
	f.Must(f.Topics.Update(t.Context(), "one", wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}}))
	if got, err := claimLate(t.Context(), other); err != nil || len(got.Deliveries) != 3 {
		t.Errorf("claimed %v, %v; want 3 messages", got.Deliveries, err)
	}
	f.wantDroppedUnread("late", 0)
}

// A message that ages out after its last delivery is counted, and a younger one is still dead-lettered.
func TestAgedDeadLettersAreCounted(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.CreateTopic("dead", topics.Config{})
	config := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("one", "late", config)
	f.Send("one", produce.Message{Body: []byte("old")})
	f.Advance(40 * time.Minute)
	f.Send("one", produce.Message{Body: []byte("new")})
	if got, err := claimLate(t.Context(), f.Process); err != nil || len(got.Deliveries) != 2 {
		t.Fatalf("claimed %v, %v", got.Deliveries, err)
	}
	f.Advance(30 * time.Minute)
	f.consumeUpTo("one", "late", 10)
	f.wantDroppedUnread("late", 1)
	if n := len(f.read("dead")); n != 1 {
		t.Errorf("%d dead letters, want 1", n)
	}
}
