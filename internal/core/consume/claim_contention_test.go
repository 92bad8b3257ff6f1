package consume_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func processOnDynamoDB(f *consumetest.Fixture, store meta.Store) *consume.Service {
	deps := f.DepsOn(store, f.Blob)
	onDynamoDB(&deps)
	return consume.New(deps)
}

func TestClaimYieldsAContendedCursor(t *testing.T) {
	for name, c := range map[string]struct {
		wait      time.Duration
		freeSlots *int
		// The process loses ten updates.
		writes, messages int
		more, throttled  bool
	}{
		"a long poll backs off":     {wait: 20 * time.Second, writes: 11, messages: 1},
		"a consumer is told more":   {freeSlots: new(1), writes: 4, more: true},
		"a short poll is throttled": {writes: 10, throttled: true},
	} {
		t.Run(name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, nil)
				f.Add(m.Open[0], false, consumetest.Numbered(40)...)
				writes, began := 0, time.Now()
				s := processOnDynamoDB(f, consumetest.RacedStore{Store: f.Meta, Before: func() {
					writes++
					if writes <= 10 {
						f.Claim("a", 1)
					}
				}})
				got, err := s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: c.wait, FreeSlots: c.freeSlots})
				if n := len(got.Deliveries); writes != c.writes || n != c.messages || got.More != c.more || queue.Is(err, queue.KindThrottled) != c.throttled {
					t.Errorf("%d writes, %d messages, more %t, error %v; want %+v", writes, n, got.More, err, c)
				}
				const fourBackoffs = (50 + 200 + 800 + 3200) * time.Millisecond
				if took := time.Since(began); c.wait > 0 && (took == 0 || took > fourBackoffs) {
					t.Errorf("the long poll slept for %v, want up to %v", took, fourBackoffs)
				}
			})
		})
	}
}

// A claim takes redeliveries from leaves, and then yields the first record, whose update would have counted them.
func TestInFlightLimitCountsTheMessagesOfAClaimThatYields(t *testing.T) {
	const limit = 30
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 }})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = limit })
	f.Add(m.Open[0], false, consumetest.Numbered(3*limit)...)
	released := f.Claim("a", 5)
	others := append(f.Claim("a", 1), f.Claim("a", 1)...) // these move the first claim to a leaf
	f.Ack("a", others)
	f.Release("a", released, consume.ReleaseOptions{HasDelay: true, Delay: time.Second})
	f.UseBareProcess()
	// This process counts the leaves while nothing is in flight there, and later relies on that count.
	f.Ack("a", f.Claim("a", limit))
	f.Advance(time.Second)

	inFlight := 0
	contended := meta.Observe(f.Meta, meta.Listener{BeforeWrite: func(_ context.Context, w meta.Write) error {
		for op := range w.Ops() {
			if u, ok := op.(record.ClaimUpdate); ok && u.Leaf == "" && u.From != u.To {
				inFlight += len(f.Claim("a", 1))
			}
		}
		return nil
	}})
	got, err := processOnDynamoDB(f, contended).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 12})
	f.Must(err)
	consumetest.WantOffsets(t, "the claim that yields", consumetest.Messages(t, got.Deliveries), consumetest.Span(0, 5)...)
	inFlight += len(released)

	for range limit {
		got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
		if err != nil {
			teststore.WantCode(t, err, queue.CodeTooManyInFlight)
		}
		inFlight += len(got.Deliveries)
	}
	if inFlight != limit {
		t.Errorf("%d messages are in flight, want %d", inFlight, limit)
	}
}

// While a claim plans, another process claims and then splits the first record. The next plan must count what has moved to leaves.
func TestInFlightLimitCountsTheClaimsOfAConcurrentSplit(t *testing.T) {
	const limit = 10
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 }})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = limit })
	f.Add(m.Open[0], false, consumetest.Numbered(3*limit)...)
	f.Ack("a", f.Claim("a", 1)) // creates the cursor

	var others []consumetest.Received
	deps := f.DepsOn(consumetest.RacedStore{Store: f.Meta, Before: func() {
		for len(others) < 6 {
			others = append(others, f.Claim("a", 2)...)
		}
	}}, f.Blob)
	got, err := consume.New(deps).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: limit})
	f.Must(err)
	if f.CountLeaves(m, m.Open[0]) == 0 {
		t.Fatal("the first record was not split")
	}
	wantCount(t, "after the split", consumetest.Messages(t, got.Deliveries), limit-len(others))
}

// throttledStore throttles all single writes until a given time.
type throttledStore struct {
	meta.Store
	until time.Time
}

func (s throttledStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if time.Now().Before(s.until) {
		return meta.Result{}, &queue.Error{Op: "write", Kind: queue.KindThrottled}
	}
	return s.Store.Apply(ctx, op)
}

func TestLongPollReportsOnlyThrottlingThatOutlastsIt(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		s := processOnDynamoDB(f, throttledStore{f.Meta, time.Now().Add(25 * time.Second)})
		req := consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: 20 * time.Second}
		_, err := s.Claim(t.Context(), req)
		teststore.WantCode(t, err, queue.CodeThrottled)
		if got, err := s.Claim(t.Context(), req); err != nil || len(got.Deliveries) != 1 {
			t.Errorf("the second long poll returned %d deliveries and %v, want the message", len(got.Deliveries), err)
		}
	})
}

// strainedStore counts the reads of cursors, each of which succeeds only after a throttled attempt.
type strainedStore struct {
	meta.Store
	reads atomic.Int64
}

func (s *strainedStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if strings.HasPrefix(key.PK, "c/") {
		s.reads.Add(1)
		meta.NotifyThrottling(ctx, &queue.Error{Op: "read", Kind: queue.KindThrottled})
	}
	return s.Store.Get(ctx, key)
}

func TestOrderedPollGivesWayAtTheFirstThrottledAttempt(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*record.Subscription)
		wait     time.Duration
		segments int
	}{
		"an ordered long poll":   {orderByKey, 20 * time.Second, 1},
		"a short poll":           {orderByKey, 0, 4},
		"an unordered long poll": {func(*record.Subscription) {}, 20 * time.Second, 4},
	} {
		t.Run(name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 4, func(_ *record.Topic, s *record.Subscription) { c.change(s) })
				for _, seg := range m.Open {
					f.AddKeys(seg, false, "key")
				}
				store := &strainedStore{Store: f.Meta}
				got, err := processOnDynamoDB(f, store).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10, Wait: c.wait})
				if n := len(got.Deliveries); err != nil || n != c.segments || store.reads.Load() != int64(c.segments) {
					t.Errorf("%d deliveries after %d reads of cursors, error %v; want %d of each", n, store.reads.Load(), err, c.segments)
				}
			})
		})
	}
}

func TestEmptyOrderedPollBacksOffAfterAThrottledAttempt(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.CreateOrdered(nil)
		store := &strainedStore{Store: f.Meta}
		f.Must(processOnDynamoDB(f, store).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: 20 * time.Second}))
		if n := store.reads.Load(); n < 3 || n > 20 { // the pauses are random, and last five seconds on average
			t.Errorf("%d polls, want about 7", n)
		}
	})
}

func TestOnlyTheClaimThatOutgrowsARecordSplitsIt(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: onDynamoDB})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(40)...)
	for range 15 {
		f.Claim("a", 1)
	}
	writes := 0
	s := processOnDynamoDB(f, consumetest.RacedStore{Store: f.Meta, Before: func() {
		writes++
		if writes == 2 {
			f.WantOps("a claim before the split", "get cursor 1, get head 1, take 1", func() { f.Claim("a", 1) })
		}
	}})
	f.Must(s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1}))
	if leaves := f.CountLeaves(m, m.Open[0]); writes != 2 || leaves != 1 {
		t.Errorf("%d writes have created %d leaves, want a claim, and a split into one leaf", writes, leaves)
	}
}
