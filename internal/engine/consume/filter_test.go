package consume_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func kindIs(kind string) queue.Filter {
	return queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: &kind}}}}
}

// addKinds appends a batch of one key, with a message for each letter, which is its header kind.
func (e *env) addKinds(seg *record.Segment, kinds string) {
	headers := make(map[rune]batch.Headers)
	recs := make([]batch.Record, len(kinds))
	for i, kind := range kinds {
		if headers[kind] == nil {
			headers[kind] = batch.Headers(nil).Merge(map[string]string{"kind": string(kind)})
		}
		recs[i] = batch.Record{Key: []byte("k"), Headers: headers[kind]}
	}
	e.addRecords(seg, false, recs)
}

func (e *env) counts() consume.Status {
	e.t.Helper()
	st, err := e.svc.Status(e.t.Context(), "a", "sub")
	if err != nil {
		e.t.Fatal(err)
	}
	return st
}

func TestFilter(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		e, m := configured(t, record.SubscriptionConfig{Filter: kindIs("y"), Ordering: ordering})
		seg, sub := m.Open[0], m.Subscriptions["sub"]
		e.addKinds(seg, "nn")
		e.pass(time.Minute)
		e.addKinds(seg, "nynyyn")
		e.addPayload(seg, "its headers are in its ref")
		if b, err := e.svc.Backlog(t.Context(), m, sub, seg, 0); err != nil || b.Oldest != e.clock() {
			t.Errorf("backlog %+v, %v", b, err)
		}
		e.pass(time.Second)
		if st := e.counts(); st.Ready != 3 || st.UpperBound || st.OldestAge != time.Second {
			t.Errorf("status %+v", st)
		}
		seen, err := e.svc.Peek(t.Context(), consume.PeekRequest{Topic: "a", Subscription: "sub"})
		e.noErrors("peek", nil, err)
		wantOffsets(t, "peek", messages(t, seen.Deliveries), 3, 5, 6)
		redrive, err := e.svc.PlanTransfer(t.Context(), consume.TransferRequest{
			Topic: m, Subscription: sub, Segment: seg, Range: record.OffsetRange{Hi: 9}, Limit: 9,
			Route: func(context.Context, *consume.TransferCandidate) (consume.Destination, error) {
				return consume.Destination{Topic: m}, nil
			},
		})
		if e.noErrors("transfer", nil, err); redrive.Moved != 3 {
			t.Errorf("a redrive would move %d", redrive.Moved)
		}

		got := e.claim("a", 2)
		wantOffsets(t, "claim", got, 3, 5)
		if at := e.cursor(m, seg).Committed; at != 3 {
			t.Errorf("committed is %d while 3 is in flight", at)
		}
		e.release("a", got, consume.ReleaseOptions{})
		got = e.claim("a", 10)
		wantOffsets(t, "after a release", got, 3, 5, 6)
		e.ack("a", got)
		if at := e.cursor(m, seg).Committed; at != 9 {
			t.Errorf("committed is %d, not the end", at)
		}

		e.addKinds(seg, "nnn")
		wantOps(t, "no match", e.spent(func() { e.claim("a", 10) }), "get cursor 1, get head 1, get payload 1, take 1")
		wantOps(t, "nothing new", e.spent(func() { e.claim("a", 10) }), "get cursor 1, get head 1")

		sub.Filter = kindIs("payload")
		e.addKinds(seg, "y")
		e.addPayload(seg, "")
		wantOffsets(t, "another filter", e.claim("a", 10), 13)
	}
}

// TestRareMatchesAreBounded: one message in 10,000 matches, and each call is a new process's.
func TestRareMatchesAreBounded(t *testing.T) {
	for kind, config := range map[string]record.SubscriptionConfig{"unordered": {}, "ordered": {Ordering: record.OrderingKey}} {
		t.Run(kind, func(t *testing.T) {
			config.Filter = kindIs("y")
			e, m := configured(t, config)
			for range 2 {
				for range 1999 {
					e.addKinds(m.Open[0], "nnnnn")
				}
				e.addKinds(m.Open[0], "nnnny")
			}
			var st consume.Status
			if calls := e.calls(func() { st = e.counts() }); calls > 300 || !st.UpperBound || st.Ready < 2 || st.Ready > 19_000 {
				t.Errorf("%d store calls for %+v", calls, st)
			}
			req := consume.ClaimRequest{Topic: "a", Subscription: "sub"}
			for found := false; !found; {
				e.fresh()
				calls := e.calls(func() {
					got, err := e.svc.Claim(t.Context(), req)
					if found = len(got.Deliveries) > 0; err != nil || got.More == found {
						t.Fatalf("%+v, %v", got, err)
					}
					if found {
						e.ack("a", messages(t, got.Deliveries))
					}
				})
				if t.Log(calls, "store calls"); calls > 1100 {
					t.Error("too many")
				}
			}
			req.Wait = time.Second
			wantOffsets(t, "a long poll goes on by itself", e.claimWith(req), 19_999)
			if st := e.counts(); st.Ready != 0 || st.UpperBound {
				t.Errorf("in the end: %+v", st)
			}
		})
	}
}

func TestFilterBoundIsForAllSegments(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 3, func(_ *record.Topic, s *record.Subscription) { s.Filter = kindIs("y") })
	for i := range 1800 {
		e.addKinds(m.Open[i%3], "n")
	}
	if calls := e.calls(func() { e.claim("a", 10) }); calls > 1100 {
		t.Errorf("%d store calls", calls)
	}
}

// TestFilterKeepsCursorsSmall: every other message matches.
func TestFilterKeepsCursorsSmall(t *testing.T) {
	e, m := configured(t, record.SubscriptionConfig{Filter: kindIs("y")})
	e.addKinds(m.Open[0], strings.Repeat("yn", 1200))
	for left := 1200; left > 0; {
		got := e.claim("a", 10_000)
		if n := e.cursor(m, m.Open[0]).Entries(); n > 1100 {
			t.Fatalf("%d entries", n)
		}
		e.ack("a", got)
		left -= len(got)
	}
	e.wantClaim("in the end", 10, "")
}

// hidden is a store that finds no object until shown reports true.
type hidden struct {
	blob.Store
	shown func() bool
}

func (s hidden) Get(ctx context.Context, key string, span blob.Span, buf []byte) ([]byte, error) {
	if !s.shown() {
		key += "-missing"
	}
	return s.Store.Get(ctx, key, span, buf)
}

// TestUnfilteredIsNotDelivered: a batch cannot be read for the filter, but then for the answer. Its messages wait, and none is lost.
func TestUnfilteredIsNotDelivered(t *testing.T) {
	for _, byReference := range []bool{false, true} {
		e, m := configured(t, record.SubscriptionConfig{Filter: kindIs("y")})
		e.addRecords(m.Open[0], true, []batch.Record{{}, {Headers: batch.Headers(nil).Merge(map[string]string{"kind": "y"})}})
		e.blob = hidden{e.blob, func() bool { // once the first claim is written
			_, err := e.bare.Get(t.Context(), record.CursorKey(m.Subscriptions["sub"].ID, m.Open[0].ID))
			return err == nil
		}}
		e.fresh()
		wantOffsets(t, "unreadable", e.claimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", ByReference: byReference}))
		e.pass(time.Minute)
		wantOffsets(t, "readable again", e.claim("a", 10), 1)
	}
}
