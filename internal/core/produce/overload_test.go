package produce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func onDynamoDB(d *system.Deps) { d.Profile.TuneForDynamoDB = true }

// overloadedStore throttles the writes for which cause returns an error, and notifies as the DynamoDB driver does. With
// retrySucceeds they take effect nonetheless.
type overloadedStore struct {
	meta.Store
	cause            func(meta.Op) error
	retrySucceeds    bool
	writes, barriers atomic.Int64
}

func hasRoom(meta.Op) error     { return nil }
func tableIsFull(meta.Op) error { return errors.New("the table is full") }

func hotHeads(ids ...queue.SegmentID) func(meta.Op) error {
	return func(op meta.Op) error {
		if a, ok := op.(record.Append); ok && slices.Contains(ids, a.Segment) {
			return &meta.HotPartition{PK: op.Target().PK}
		}
		return nil
	}
}

func (s *overloadedStore) throttle(ctx context.Context, op meta.Op) error {
	s.writes.Add(1)
	if a, ok := op.(record.Append); ok && len(a.Refs) == 0 {
		s.barriers.Add(1)
	}
	cause := s.cause(op)
	if queue.Is(cause, queue.KindOutcomeUnknown) {
		return cause
	}
	if cause != nil {
		meta.NotifyThrottling(ctx, cause)
	}
	if cause == nil || s.retrySucceeds {
		return nil
	}
	return &queue.Error{Op: "test", Kind: queue.KindThrottled, Err: cause}
}

func (s *overloadedStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := s.throttle(ctx, op); err != nil {
		return meta.Result{}, err
	}
	return s.Store.Apply(ctx, op)
}

func (s *overloadedStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := s.throttle(ctx, ops[0]); err != nil {
		return nil, err
	}
	return s.Store.Transact(ctx, ops)
}

// overloadFixture has the topics "t" and "u", with four segments each.
type overloadFixture struct {
	*fixture
	store *overloadedStore
}

func withOverload(t *testing.T, name string, test func(*testing.T, overloadFixture)) {
	t.Run(name, func(t *testing.T) {
		faketime.Test(t, func(t *testing.T) {
			f := newFixture(t)
			store := &overloadedStore{Store: f.Records, cause: hasRoom}
			f.Restart(testsys.WithMeta(store), onDynamoDB)
			for _, topic := range []string{"t", "u"} {
				f.createTopic(topic, topics.Config{MinSegments: 4, Delays: record.DelaysAllowed, MaxDelay: time.Hour, DedupWindow: time.Hour})
			}
			test(t, overloadFixture{f, store})
		})
	})
}

// destination is the segment with the given index in a topic.
type destination struct {
	topic   string
	segment int
}

func (f overloadFixture) segmentOf(d destination) *record.Segment {
	return f.Topic(d.topic).Open[d.segment]
}

func (f overloadFixture) messageTo(d destination) produce.Message {
	for i, slots := 0, f.segmentOf(d).Range; ; i++ {
		if key := fmt.Append(nil, i); slots.Contains(queue.SlotOf(key)) {
			return produce.Message{Key: key, Body: []byte("body")}
		}
	}
}

// shed makes n sends, to each destination in turn, and counts those that were refused without a write.
func (f overloadFixture) shed(n int, to ...destination) (refused int) {
	for i := range n {
		d, writes := to[i%len(to)], f.store.writes.Load()
		_, err := f.Produce.Produce(f.t.Context(), produce.Request{Topic: d.topic, Messages: []produce.Message{f.messageTo(d)}})
		if queue.Is(err, queue.KindThrottled) && f.store.writes.Load() == writes {
			refused++
		}
	}
	return refused
}

// eachKindOfSend runs a test for each way to store one message in "t". Calling send again is a retry.
func eachKindOfSend(t *testing.T, test func(t *testing.T, f overloadFixture, send func() error)) {
	for name, tc := range map[string]struct {
		message     produce.Message
		idempotency produce.Idempotency
		replace     bool
	}{
		"plain":              {},
		"sequence":           {idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}},
		"idempotency key":    {idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}},
		"dedup ID":           {message: produce.Message{DedupID: "d"}},
		"delayed":            {message: produce.Message{Delay: time.Hour, HasDelay: true}},
		"delayed with an ID": {message: produce.Message{Delay: time.Hour, HasDelay: true, DedupID: "d"}},
		"named":              {message: produce.Message{Delay: time.Hour, HasDelay: true, DedupID: "d"}, replace: true},
	} {
		withOverload(t, name, func(t *testing.T, f overloadFixture) {
			test(t, f, func() error {
				if tc.replace {
					_, err := f.Named.Replace(t.Context(), "t", tc.message, "")
					return err
				}
				result, err := f.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{tc.message}, Idempotency: tc.idempotency})
				if err == nil && result.Runs[0].Err != nil {
					t.Errorf("the message failed in a successful request, which clients do not retry: %v", result.Runs[0].Err)
				}
				return err
			})
		})
	}
}

func wantRefused(t *testing.T, err error) {
	t.Helper()
	if e, ok := errors.AsType[*queue.Error](err); !ok || e.Kind != queue.KindThrottled || e.RetryAfter != time.Second {
		t.Fatalf("got %v, want Throttled with a RetryAfter of 1s", err)
	}
}

func TestOverloadIsRefusedBeforeAnyWrite(t *testing.T) {
	eachKindOfSend(t, func(t *testing.T, f overloadFixture, send func() error) {
		f.store.cause = tableIsFull
		admitted := 0
		for range 200 {
			writes, began := f.store.writes.Load(), time.Now()
			wantRefused(t, send())
			if f.store.writes.Load() > writes || time.Since(began) > 0 {
				admitted++
			}
		}
		if admitted < 2 || admitted > 20 {
			t.Errorf("%d of 200 sends wrote or waited, want a few", admitted)
		}
		if shards := f.Topic("t").Topic.DelayShards; shards > 1 {
			t.Errorf("the delayed index has %d shards, which cannot help", shards)
		}
		f.store.cause = hasRoom
		f.Advance(6 * time.Second)
		f.Must(send())
	})
}

// The table fills up after one more write in each attempt, until an attempt gets through.
func TestSendThatIsThrottledHalfwayIsRefusedAndStoredOnce(t *testing.T) {
	eachKindOfSend(t, func(t *testing.T, f overloadFixture, send func() error) {
		for room := range int64(10) {
			limit := f.store.writes.Load() + room
			f.store.cause = func(op meta.Op) error {
				if f.store.writes.Load() > limit {
					return tableIsFull(op)
				}
				return nil
			}
			err := send()
			if err == nil {
				break
			}
			wantRefused(t, err)
			if n := len(f.bodies("t")) + len(f.entries("t")); n != 0 {
				t.Fatalf("a refused send has stored %d messages", n)
			}
			f.Advance(queue.CommitTimeout)
		}
		if n := len(f.bodies("t")) + len(f.entries("t")); n != 1 {
			t.Errorf("%d messages are stored, want 1", n)
		}
	})
}

func TestSheddingReachesAsFarAsTheThrottling(t *testing.T) {
	for name, tc := range map[string]struct {
		throttled, spared []destination
		shed              destination
	}{
		"one segment":  {throttled: []destination{{"t", 0}}, shed: destination{"t", 0}, spared: []destination{{"t", 1}, {"u", 0}}},
		"two segments": {throttled: []destination{{"t", 0}, {"t", 1}}, shed: destination{"t", 2}, spared: []destination{{"u", 0}}},
		"two topics":   {throttled: []destination{{"t", 0}, {"u", 0}}, shed: destination{"t", 2}},
	} {
		withOverload(t, name, func(t *testing.T, f overloadFixture) {
			for _, d := range slices.Repeat(tc.throttled, 4) {
				f.store.cause = hotHeads(f.segmentOf(d).ID)
				for admitted := false; !admitted; {
					admitted = f.shed(1, d) == 0
				}
			}
			f.store.cause = hasRoom
			for _, d := range tc.spared {
				if n := f.shed(20, d); n != 0 {
					t.Errorf("%d sends to %v were refused", n, d)
				}
			}
			if n := f.shed(20, tc.shed); n < 10 {
				t.Errorf("%d of 20 sends to %v were refused, want most", n, tc.shed)
			}
		})
	}
}

func TestWhichThrottlingShedsLoad(t *testing.T) {
	first, second, third, fourth := destination{"t", 0}, destination{"t", 1}, destination{"t", 2}, destination{"t", 3}
	withOverload(t, "every write, although its retry succeeds", func(t *testing.T, f overloadFixture) {
		f.store.cause, f.store.retrySucceeds = tableIsFull, true
		if n := f.shed(100, first); n < 80 {
			t.Errorf("%d of 100 sends were refused, want most", n)
		}
	})
	withOverload(t, "not every fourth write", func(t *testing.T, f overloadFixture) {
		f.store.retrySucceeds = true
		for range 25 {
			f.store.cause = tableIsFull
			refused := f.shed(1, first)
			f.store.cause = hasRoom
			if refused+f.shed(3, second, third, fourth) > 0 {
				t.Fatal("a send was refused")
			}
		}
	})
	withOverload(t, "not a quiet segment beside a busy key", func(t *testing.T, f overloadFixture) {
		f.shed(1, first)
		f.Advance(time.Second)
		f.store.cause, f.store.retrySucceeds = hotHeads(f.segmentOf(first).ID), true
		if n := f.shed(20, first); n != 0 {
			t.Errorf("%d sends were refused", n)
		}
	})
	withOverload(t, "several quiet segments", func(t *testing.T, f overloadFixture) {
		f.shed(2, first, second)
		f.Advance(time.Second)
		f.store.cause, f.store.retrySucceeds = hotHeads(f.segmentOf(first).ID, f.segmentOf(second).ID), true
		if n := f.shed(200, first, second); n < 40 {
			t.Errorf("%d of 200 sends were refused, want many", n)
		}
	})
}

func TestResultOfAThrottledRequest(t *testing.T) {
	hot, other := destination{"t", 0}, destination{"t", 1}
	withOverload(t, "has the IDs of the stored messages", func(t *testing.T, f overloadFixture) {
		f.store.cause = hotHeads(f.segmentOf(hot).ID)
		result := f.mustProduce(produce.Request{Topic: "t", Messages: []produce.Message{f.messageTo(hot), f.messageTo(other)}})
		wantRefused(t, result.Runs[0].Err)
		if stored := f.bodies("t"); len(stored) != 1 || stored[ids(result)[1]] == "" {
			t.Errorf("got %v, and %v is stored", ids(result), stored)
		}
	})
	withOverload(t, "does not hide another segment's unknown outcome", func(t *testing.T, f overloadFixture) {
		hotID := f.segmentOf(hot).ID
		f.store.cause = func(op meta.Op) error {
			switch a, ok := op.(record.Append); {
			case !ok:
				return nil
			case a.Segment == hotID:
				time.Sleep(time.Millisecond) // until the other append has begun
				return tableIsFull(op)
			}
			return &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
		}
		messages := []produce.Message{f.messageTo(hot), f.messageTo(other)}
		messages[0].DedupID, messages[1].DedupID = "a", "b"
		if got := ids(f.mustProduce(produce.Request{Topic: "t", Messages: messages})); got[1] != "error outcome_unknown" || f.store.barriers.Load() == 0 {
			t.Errorf("got %v after %d sequence barriers, want an attempt to resolve the unknown outcome", got, f.store.barriers.Load())
		}
	})
	withOverload(t, "leaves its idempotency key free", func(t *testing.T, f overloadFixture) {
		begin := f.store.writes.Load() + 1
		f.store.cause = func(op meta.Op) error {
			if n := f.store.writes.Load() - begin; n == 1 || n == 2 { // the append, and the first attempt to free the key
				return tableIsFull(op)
			}
			return nil
		}
		req := produce.Request{Topic: "t", Messages: []produce.Message{f.messageTo(hot)}, Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}}
		_, err := f.Produce.Produce(t.Context(), req)
		wantRefused(t, err)
		f.Advance(time.Second)
		f.mustProduce(req)
		if head, err := f.Produce.Log.Head(t.Context(), f.segmentOf(hot).ID); err != nil || len(head.Producers) > 0 {
			t.Errorf("got the head %+v, %v; want no retry marker", head, err)
		}
	})
	withOverload(t, "keeps the key of an attempt that has stored a part", func(t *testing.T, f overloadFixture) {
		req := produce.Request{
			Topic: "t", Messages: []produce.Message{f.messageTo(hot), f.messageTo(other)}, Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"},
		}
		f.store.cause = hotHeads(f.segmentOf(hot).ID)
		f.mustProduce(req)
		f.Advance(10 * time.Second)
		f.store.cause = func(op meta.Op) error {
			if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindPayload {
				return tableIsFull(op)
			}
			return nil
		}
		_, err := f.Produce.Produce(t.Context(), req)
		wantRefused(t, err)
		f.Advance(10 * time.Second)
		f.store.cause = hasRoom
		f.mustProduce(req)
		if stored := f.bodies("t"); len(stored) != 2 {
			t.Errorf("got %v, want each message once", stored)
		}
	})
}
