package compact_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// createQueue creates the topic "one" with the retention and the subscription of an SQS queue, and lets its first pass run.
func (f *fixture) createQueue() {
	f.T.Helper()
	f.CreateTopic("one", withRetention(topics.Retention{Age: 96 * time.Hour, Consumed: time.Hour}))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	f.Advance(96 * time.Hour)
	f.runFor(compactorEvery)
}

// passes returns the time until each scheduled retention pass.
func (f *fixture) passes() (waits []time.Duration) {
	for _, item := range f.Records.All() {
		if work, ok := item.Record.(*record.RetentionWork); ok {
			waits = append(waits, work.Due.Sub(f.Millis()).Round(time.Minute))
		}
	}
	return waits
}

func (f *fixture) wantPasses(when string, want ...time.Duration) {
	f.T.Helper()
	if got := f.passes(); fmt.Sprint(got) != fmt.Sprint(want) {
		f.T.Errorf("%s: passes are due in %v, want %v", when, got, want)
	}
}

func (f *fixture) wantStored(when string, want uint64) {
	f.T.Helper()
	if got := f.Status("one").Messages; got != want {
		f.T.Errorf("%s: %d messages are stored, want %d", when, got, want)
	}
}

func TestStoreCallsForOneMessageOfAQueue(t *testing.T) {
	f := newIndexedFixture(t, system.Lambda())
	f.createQueue()
	f.wantPasses("empty")
	f.Send("one", produce.Message{Body: []byte("x")})
	f.consumeUpTo("one", "sub", 1)
	visit := func(st topics.Status) func() {
		return func() { f.Must(f.Compact.Visit(t.Context(), compact.TopicState{Status: &st})) }
	}
	run := func() { f.Must(f.Compact.Run(t.Context())) }
	f.WantOps("the first visit", "check topic 1, get 1, put retained 1, put retention work 1, transact 1", visit(f.Status("one")))
	f.WantOps("the next visit", "", visit(f.Status("one")))
	f.wantPasses("with a message", 3*time.Hour)
	f.Advance(3 * time.Hour)
	f.WantOps("the pass", "check head 1, check topic 2, delete retention work 1, get 1, get all head 1, get cursor 1, "+
		"get retained 1, put lease 4, put retained 2, query 2, query retention work 1, query topic 1, transact 4, trim 1, truncate 1", run)
	f.wantStored("after the pass", 0)
	f.WantOps("a visit of the empty queue", "", visit(f.Status("one")))
	f.wantPasses("empty again")
}

// Where requests are paid, only a small topic keeps consumed messages for longer than its limit.
func TestPassIsDueWhenConsumedMessagesCanBeDropped(t *testing.T) {
	for name, tc := range map[string]struct {
		profile system.Profile
		bytes   int
		kept    time.Duration
	}{
		"free":         {system.Embedded(), 1, time.Hour},
		"paid":         {system.Lambda(), 1, 3 * time.Hour},
		"paid, larger": {system.Lambda(), compact.SmallTopicBytes / 2, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIndexedFixture(t, tc.profile)
			f.createQueue()
			for range 2 { // the second message makes the topic large
				f.Send("one", produce.Message{Body: make([]byte, tc.bytes)})
				f.consumeUpTo("one", "sub", 1)
				f.runFor(2 * compactorEvery)
			}
			f.wantPasses("after the messages", tc.kept-4*compactorEvery)
			f.runFor(tc.kept - 5*compactorEvery)
			f.wantStored("before the limit", 2)
			f.runFor(compactorEvery)
			if f.Status("one").Messages == 2 {
				t.Error("at the limit, nothing was dropped")
			}
			f.runFor(3 * time.Hour)
			f.wantStored("later", 0)
			f.wantPasses("later")
		})
	}
}

// Each call of runFor has a new leader, which remembers nothing of the subscription.
func TestPassBacksOffUntilSubscriptionMovesOn(t *testing.T) {
	for name, profile := range map[string]system.Profile{"free": system.Embedded(), "paid": system.Lambda()} {
		t.Run(name, func(t *testing.T) {
			f := newIndexedFixture(t, profile)
			f.createQueue()
			for range 2 {
				f.Send("one", produce.Message{Body: []byte("x")})
				f.runFor(compactorEvery)
			}
			for _, left := range []uint64{1, 0} {
				dues := make(map[queue.Millis]bool)
				for range 40 {
					f.runFor(30 * time.Minute)
					dues[f.retained("one").Due] = true
				}
				if len(dues) > 7 {
					t.Errorf("%d passes were scheduled in 20 hours, want at most 7", len(dues))
				}
				f.consumeUpTo("one", "sub", 1)
				f.runFor(compactorEvery)
				f.wantStored("after an ack", left)
			}
		})
	}
}

// The oldest unfinished message stays the same, so no visit notices the ack.
func TestUnfinishedMessageDoesNotHoldBackOtherSegments(t *testing.T) {
	for within, profile := range map[time.Duration]system.Profile{2 * compactorEvery: system.Embedded(), time.Hour: system.Lambda()} {
		f := newIndexedFixture(t, profile)
		f.CreateTopic("one", topics.Config{MinSegments: 2, Retention: topics.Retention{Consumed: time.Minute}})
		f.Subscribe("one", "sub", topics.SubscriptionConfig{})
		f.Send("one", sized(10, 1)...)
		f.runFor(20 * time.Hour)
		first := f.Claim("one", "sub", 1).Deliveries[0]
		f.consumeUpTo("one", "sub", 9)
		f.runFor(within)
		for _, head := range new(f.Status("one")).Heads() {
			if empty := head.Start == head.Next; empty == (head.Segment == first.Segment) {
				t.Errorf("after %v, segment %s has the offsets %d to %d", within, head.Segment, head.Start, head.Next)
			}
		}
	}
}

// A pass may read a cursor just before an ack, and store its result just after the visit that follows.
func TestVisitIsRepeatedWhileAPassIsDue(t *testing.T) {
	f := newIndexedFixture(t, system.Lambda())
	f.createQueue()
	f.Send("one", produce.Message{Body: []byte("x")})
	lead := f.leaderOf(f.Compact)
	lead()
	f.Advance(3 * time.Hour)
	store := &stallingStore{Store: f.Records, match: "put retained", meanwhile: func() {
		f.consumeUpTo("one", "sub", 1)
		lead()
	}}
	f.Must(f.compactor(store, f.Objects).Run(t.Context()))
	f.wantPasses("after the pass", time.Hour)
	f.Advance(compactorEvery + time.Second)
	lead()
	f.run()
	f.wantStored("after the next visit", 0)
}

func TestEmptyTopicKeepsDailyPassIfTheDiskMayFillUp(t *testing.T) {
	f := newIndexedFixture(t, system.Embedded())
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
	f.Advance(time.Hour)
	deps := f.Compact.Deps
	deps.Disk = diskspace.New(t.TempDir(), diskspace.Options{Measure: func(string) (int64, int64, error) { return 1 << 40, 1 << 39, nil }})
	f.Must(compact.New(deps).Run(t.Context()))
	f.wantPasses("empty", 24*time.Hour)
}

func TestVisitSchedulesPassDespiteFaults(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newIndexedFixture(t, system.Lambda())
		f.createQueue()
		f.Send("one", produce.Message{Body: []byte("x")})
		s := f.compactor(f.Faulty(plan))
		next, _ := s.Visit(t.Context(), compact.TopicState{Status: new(f.Status("one"))})
		plan.Heal()
		if next != 0 {
			f.Must(s.Visit(t.Context(), compact.TopicState{Status: new(f.Status("one"))}))
		}
		f.wantPasses("after the visits", 3*time.Hour)
	})
}

// unwritableStore fails every single write.
type unwritableStore struct{ meta.Store }

func (unwritableStore) Apply(context.Context, meta.Op) (meta.Result, error) {
	return meta.Result{}, &queue.Error{Op: "apply", Kind: queue.KindUnavailable, Err: errors.ErrUnsupported}
}

func TestDropMakesTopicActiveWhereCallsAreFree(t *testing.T) {
	for name, tc := range map[string]struct {
		profile        system.Profile
		broken, active bool
	}{
		"free": {profile: system.Embedded(), active: true}, "paid": {profile: system.Lambda()}, "the index fails": {profile: system.Embedded(), broken: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newIndexedFixture(t, tc.profile)
			f.createQueue()
			f.Send("one", produce.Message{Body: []byte("x")})
			f.consumeUpTo("one", "sub", 1)
			f.runFor(compactorEvery)
			f.Advance(3 * time.Hour)
			deps := f.Compact.Deps
			if tc.broken {
				index := f.Activity.Deps
				index.Meta = unwritableStore{f.Records}
				deps.Activity = activity.New(index)
			}
			f.Must(compact.New(deps).Run(t.Context()))
			f.wantStored("after the pass", 0)
			index, err := f.Activity.Read(t.Context())
			if active := index.ChangedUntil(f.Topic("one").ID(), nil) > f.Millis(); err != nil || active != tc.active {
				t.Errorf("active is %t, want %t: %v", active, tc.active, err)
			}
		})
	}
}

func TestLatePassIsOverdue(t *testing.T) {
	f := newIndexedFixture(t, system.Lambda())
	f.PutRecord(&record.RetentionWork{Due: f.Millis().Add(-time.Hour), Topic: f.IDs.Topic()})
	want := func(limit time.Duration, overdue bool) {
		if got, err := f.Compact.Overdue(t.Context(), limit); err != nil || got != overdue {
			t.Errorf("overdue by %v: got %t, %v; want %t", limit, got, err, overdue)
		}
	}
	f.WantOps("with overdue work", "query retention work 1", func() { want(30*time.Minute, true) })
	f.WantOps("without any", "query 1", func() { want(2*time.Hour, false) })
}
