package scale_test

import (
	"context"
	"maps"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func hotPartition(pk string) error {
	return &queue.Error{Op: "test", Kind: queue.KindThrottled, Err: &meta.HotPartition{PK: pk}}
}

// throttle lets other processes report sustained throttling of the segment that owns a slot.
func (f *fixture) throttle(topic string, slot queue.Slot) {
	for range 2 {
		f.Advance(catalog.SustainedThrottling)
		other := newFixtureOn(f.Stores)
		m := other.Topic(topic)
		other.Catalog.ReportThrottling(f.T.Context(), m, hotPartition(record.HeadPK(m.Route(slot).ID)))
		f.woken += other.woken
	}
}

func (f *fixture) wantSegments(topic string, want int) {
	f.T.Helper()
	if n := len(f.Topic(topic).Open); n != want {
		f.T.Errorf("%s has %d segments, want %d", topic, n, want)
	}
}

// rejectedAppends fails the appends for which cause returns an error.
type rejectedAppends struct {
	meta.Store
	cause func(queue.SegmentID) error
}

func (s rejectedAppends) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if a, ok := op.(record.Append); ok && s.cause(a.Segment) != nil {
		return meta.Result{}, s.cause(a.Segment)
	}
	return s.Store.Apply(ctx, op)
}

// Only sustained throttling of its own keys splits a segment, and only if it is the main load of their partition.
// Afterwards, nothing remains.
func TestWhichThrottlingSplits(t *testing.T) {
	const busy, quiet = 400, 100 // commits a second
	head := func(id queue.SegmentID) error { return hotPartition(record.HeadPK(id)) }
	for name, tc := range map[string]struct {
		cause          func(queue.SegmentID) error
		gap            time.Duration
		rate, segments int
	}{
		"the head":           {head, time.Second, busy, 16},
		"evicted producers":  {func(id queue.SegmentID) error { return hotPartition(record.ProducersPK(id)) }, time.Second, busy, 16},
		"a cursor":           {func(id queue.SegmentID) error { return hotPartition(record.CursorPK("sub", id)) }, time.Second, busy, 16},
		"a shared partition": {head, time.Second, quiet, 1},
		"briefly":            {head, 400 * time.Millisecond, busy, 1},
		"now and then":       {head, 3 * time.Second, busy, 1},
		"another key":        {func(queue.SegmentID) error { return hotPartition(record.EventPK) }, time.Second, busy, 1},
		"the whole table":    {func(queue.SegmentID) error { return &queue.Error{Kind: queue.KindThrottled} }, time.Second, busy, 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.CreateTopic("t", topics.Config{})
				others, throttled := newFixtureOn(f.Stores), []*fixture{newFixtureOn(f.Stores), newFixtureOn(f.Stores)}
				for _, p := range throttled {
					p.Restart(testsys.WithMeta(rejectedAppends{f.Records, tc.cause}), func(d *system.Deps) { d.Profile.TuneForDynamoDB = true })
					p.Produce.Log.RecentLoad(t.Context(), f.Topic("t").Open[0].ID) // as an earlier send would
				}
				for i, span := range []time.Duration{time.Second, tc.gap} {
					for _, key := range keys("k", int(float64(tc.rate)*span.Seconds())) {
						others.send("t", produce.Idempotency{}, key)
					}
					f.Advance(span)
					if _, err := throttled[i].trySend(t.Context(), "t", produce.Idempotency{}, "k"); !queue.Is(err, queue.KindThrottled) {
						t.Fatalf("got %v, want Throttled", err)
					}
					f.woken += throttled[i].woken
				}
				if want := min(1, tc.segments-1); f.woken != want {
					t.Errorf("%d wake-ups, want %d", f.woken, want)
				}
				f.Catalog.RequestRebalance(t.Context(), f.Topic("t"), true)
				for range 2 {
					f.runLeader()
					f.wantSegments("t", tc.segments)
				}
				f.Advance(time.Hour)
				f.runLeader()
				f.runLeader()
				f.wantSegments("t", 1)
				if left, err := f.Records.Query(t.Context(), meta.Range{PK: record.RebalancePK, Limit: 10}); err != nil || len(left.Items) > 0 {
					t.Errorf("got %+v, %v; want no request or report", left, err)
				}
			})
		})
	}
}

// Each process reads the report once in an interval. Only one of them writes it, and wakes the leader.
func TestStoreCallsOfThrottleReports(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	m := f.Topic("t")
	counter := &callCounter{m: f.Meter}
	counter.since()
	// The puts are the report; then also a new request; then also a rejected request and its renewal.
	for second, puts := range []int64{1, 2, 3} {
		for range 50 {
			f.Restart()
			for range 3 {
				f.Catalog.ReportThrottling(t.Context(), m, hotPartition(record.HeadPK(m.Open[0].ID)))
			}
		}
		want := map[string]int64{"get watch": 50, "put watch": puts}
		if second == 0 {
			want["get"], want["get watch"] = 1, 49 // the first read finds nothing
		}
		if calls, _, _ := counter.since(); !maps.Equal(calls, want) || f.woken != second {
			t.Errorf("second %d: got %v and %d wake-ups, want %v and %d", second, calls, f.woken, want, second)
		}
		f.Advance(time.Second)
	}
}

// A hot key causes one split. While it stays throttled, its segment is not merged, and rarely wakes the leader.
func TestThrottledKeyIsIsolatedOnce(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	for _, other := range keys("k", queue.RollRefs) { // leaves the tail empty
		f.send("t", produce.Idempotency{}, "hot", "hot", other)
	}
	slot := queue.SlotOf([]byte("hot"))
	changes := 0
	for range 5 {
		f.woken = 0
		f.throttle("t", slot)
		rep := f.runLeader()
		changes += rep.Splits + rep.Merges
		f.throttle("t", slot)
		if rep := f.runLeader(); rep.HotSegments != 1 || f.woken != 1 {
			t.Errorf("got %+v and %d wake-ups, want one hot segment and one wake-up", rep, f.woken)
		}
		f.Advance(time.Hour)
	}
	if slots := f.Topic("t").Route(slot).Range.Len(); changes != 1 || slots != 1 {
		t.Errorf("after %d changes the key's segment has %d slots, want 1 and 1", changes, slots)
	}
}

// A second topic is throttled at each of a leader's store calls in turn. The leader that it wakes does not wait for the
// lease, and yet one of the two splits it.
func TestRequestIsNotLeftForTheNextRun(t *testing.T) {
	for at, calls := 0, 0; at <= calls; at++ {
		faketime.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("first", topics.Config{})
			f.CreateTopic("second", topics.Config{})
			f.throttle("first", 0)
			store := &interruptingStore{Store: f.Records, at: at, fault: noFault, change: func() {
				f.throttle("second", 0)
				began := time.Now()
				f.Must(newFixtureOn(f.Stores).Scale.RunUntilDone(t.Context(), 0))
				if waited := time.Since(began); waited > 0 {
					t.Errorf("the woken leader waited for %v", waited)
				}
			}}
			f.Restart(testsys.WithMeta(store))
			f.Must(f.Scale.RunUntilDone(t.Context(), 0))
			if at == 0 {
				calls = store.calls
				return
			}
			f.wantSegments("first", 16)
			f.wantSegments("second", 16)
		})
	}
}

// beforeHeads calls do before each read of a topic's heads.
type beforeHeads struct {
	meta.Store
	do func()
}

func (s beforeHeads) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	s.do()
	return s.Store.GetAll(ctx, keys)
}

func TestThrottledTopicOvertakesALongRun(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("flooded", topics.Config{})
	for _, name := range keys("t", 5) {
		f.CreateTopic(name, topics.Config{})
		f.Catalog.RequestRebalance(t.Context(), f.Topic(name), false)
	}
	examined := 0
	f.Restart(testsys.WithMeta(beforeHeads{f.Records, func() {
		examined++
		switch examined {
		case 1:
			f.throttle("flooded", 0)
		case 3:
			f.wantSegments("flooded", 16)
		}
	}}))
	if rep := f.runLeader(); rep.Topics != 6 || examined != 6 {
		t.Errorf("got %+v after %d reads of heads, want each of 6 topics once", rep, examined)
	}
}

// A process with a stale map finds the successor, although the sealed head is too throttled to reject its append.
func TestSendLeavesAThrottledSealedSegment(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	sequence := produce.Idempotency{ProducerID: "p", Sequence: 1}
	first := f.send("t", sequence, "k")[0]
	retrier, sender := newFixtureOn(f.Stores), newFixtureOn(f.Stores)
	for _, stale := range []*fixture{retrier, sender} {
		stale.Restart(testsys.WithMeta(rejectedAppends{f.Records, func(id queue.SegmentID) error {
			if id != first.Segment {
				return nil
			}
			return hotPartition(record.HeadPK(id))
		}}))
		stale.Topic("t")
	}
	// An overload that was measured for long enough needs no second report.
	f.Catalog.ReportThrottling(t.Context(), f.Topic("t"), &meta.HotPartition{PK: record.HeadPK(first.Segment), Lasted: catalog.SustainedThrottling})
	f.runLeader()
	if again := retrier.send("t", sequence, "k")[0]; again != first {
		t.Errorf("a retry got the ID %v, want %v", again, first)
	}
	sequence.Sequence++
	if next := sender.send("t", sequence, "k")[0]; next.Segment == first.Segment || f.countMessages("t") != 2 {
		t.Errorf("got the ID %v and %d messages, want a successor and 2", next, f.countMessages("t"))
	}
}
