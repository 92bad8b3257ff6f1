package consume_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func kindIs(kind string) queue.Filter {
	return queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: &kind}}}}
}

// addKinds appends a batch with one key. It has a message for each letter of kinds, with that letter as its header
// "kind".
func addKinds(f *consumetest.Fixture, seg *record.Segment, kinds string) {
	headers := make(map[rune]batch.Headers)
	recs := make([]batch.Record, len(kinds))
	for i, kind := range kinds {
		if headers[kind] == nil {
			headers[kind] = batch.Headers(nil).Merge(map[string]string{"kind": string(kind)})
		}
		recs[i] = batch.Record{Key: []byte("k"), Headers: headers[kind]}
	}
	f.AddRecords(seg, false, recs)
}

func TestFilterAppliesToClaimsPeeksStatusAndRedrives(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Filter: kindIs("y"), Ordering: ordering})
		seg, sub := m.Open[0], m.Subscriptions["sub"]
		addKinds(f, seg, "nn")
		f.Advance(time.Minute)
		addKinds(f, seg, "nynyyn")
		f.AddPayload(seg, "its headers are in its ref")
		if b, err := f.Backlog().Backlog(t.Context(), m, sub, seg, 0); err != nil || b.Oldest != f.Millis() {
			t.Errorf("backlog = %+v, %v; want Oldest %d", b, err, f.Millis())
		}
		f.Advance(time.Second)
		if st := f.Status(); st.Ready != 3 || st.UpperBound || st.OldestAge != time.Second {
			t.Errorf("status = %+v, want exactly 3 ready, the oldest 1s old", st)
		}
		seen, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a", Subscription: "sub"})
		f.WantNoErrors("peek", nil, err)
		consumetest.WantOffsets(t, "peek", consumetest.Messages(t, seen.Deliveries), 3, 5, 6)
		redrive, err := f.Reroute().Plan(t.Context(), reroute.Request{
			Topic: m, Subscription: sub, Segment: seg, Range: record.OffsetRange{Hi: 9}, Limit: 9,
			Route: func(context.Context, *reroute.Candidate) (reroute.Destination, error) {
				return reroute.Destination{Topic: m}, nil
			},
		})
		f.WantNoErrors("redrive", nil, err)
		if redrive.Moved != 3 {
			t.Errorf("a redrive would move %d messages, want 3", redrive.Moved)
		}

		got := f.Claim("a", 2)
		consumetest.WantOffsets(t, "claim", got, 3, 5)
		if at := f.Cursor(m, seg).Committed; at != 3 {
			t.Errorf("Committed = %d, want 3, which is in flight", at)
		}
		f.Release("a", got, consume.ReleaseOptions{})
		got = f.Claim("a", 10)
		consumetest.WantOffsets(t, "after a release", got, 3, 5, 6)
		f.Ack("a", got)
		if at := f.Cursor(m, seg).Committed; at != 9 {
			t.Errorf("Committed = %d, want 9", at)
		}

		addKinds(f, seg, "nnn")
		teststore.WantOps(t, "no match", f.Count(func() { f.Claim("a", 10) }), "get cursor 1, get head 1, get payload 1, take 1")
		teststore.WantOps(t, "nothing new", f.Count(func() { f.Claim("a", 10) }), "get cursor 1, get head 1")

		sub.Filter = kindIs("payload")
		addKinds(f, seg, "y")
		f.AddPayload(seg, "")
		consumetest.WantOffsets(t, "another filter", f.Claim("a", 10), 13)
	}
}

// One message in 10,000 matches, and each request goes to a new process.
func TestFilterWithRareMatchesHasBoundedCost_Slow(t *testing.T) {
	for kind, config := range map[string]record.SubscriptionConfig{"unordered": {}, "ordered": {Ordering: record.OrderingKey}} {
		t.Run(kind, func(t *testing.T) {
			config.Filter = kindIs("y")
			f, m := consumetest.NewWithConfig(t, config)
			for range 2 {
				for range 1999 {
					addKinds(f, m.Open[0], "nnnnn")
				}
				addKinds(f, m.Open[0], "nnnny")
			}
			var st backlog.Status
			if calls := countOps(f, func() { st = f.Status() }); calls > 300 || !st.UpperBound || st.Ready < 2 || st.Ready > 19_000 {
				t.Errorf("got %d store calls and status %+v, want at most 300 and an upper bound of 2 to 19,000", calls, st)
			}
			req := consume.ClaimRequest{Topic: "a", Subscription: "sub"}
			for found := false; !found; {
				f.Restart()
				calls := countOps(f, func() {
					got, err := f.Service.Claim(t.Context(), req)
					found = len(got.Deliveries) > 0
					if err != nil || got.More == found {
						t.Fatalf("got %+v, %v; want either deliveries or More", got, err)
					}
					if found {
						f.Ack("a", consumetest.Messages(t, got.Deliveries))
					}
				})
				t.Log(calls, "store calls")
				if calls > 1100 {
					t.Errorf("got %d store calls, want at most 1100", calls)
				}
			}
			req.Wait = time.Second
			consumetest.WantOffsets(t, "a long poll continues by itself", f.ClaimWith(req), 19_999)
			if st := f.Status(); st.Ready != 0 || st.UpperBound {
				t.Errorf("final status = %+v, want exactly 0 ready", st)
			}
		})
	}
}

func TestFilterSkipLimitCoversAllSegments(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 3, func(_ *record.Topic, s *record.Subscription) { s.Filter = kindIs("y") })
	for i := range 1800 {
		addKinds(f, m.Open[i%3], "n")
	}
	if calls := countOps(f, func() { f.Claim("a", 10) }); calls > 1100 {
		t.Errorf("got %d store calls, want at most 1100", calls)
	}
}

// Every other message matches.
func TestFilterKeepsCursorsSmall_Slow(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Filter: kindIs("y")})
	addKinds(f, m.Open[0], strings.Repeat("yn", 1200))
	for left := 1200; left > 0; {
		got := f.Claim("a", 10_000)
		if n := f.Cursor(m, m.Open[0]).Entries(); n > 1100 {
			t.Fatalf("the cursor has %d entries, want at most 1100", n)
		}
		f.Ack("a", got)
		left -= len(got)
	}
	f.WantClaim("in the end", 10, "")
}

// hiddenObjects is a store that finds no object until shown reports true.
type hiddenObjects struct {
	blob.Store
	shown func() bool
}

func (s hiddenObjects) Get(ctx context.Context, key string, span blob.Span, buf []byte) ([]byte, error) {
	if !s.shown() {
		key += "-missing"
	}
	return s.Store.Get(ctx, key, span, buf)
}

// A batch is unreadable when the filter needs it, but readable for the response. Its messages wait, and none is lost.
func TestMessagesThatCouldNotBeFilteredAreNotDelivered(t *testing.T) {
	for _, byReference := range []bool{false, true} {
		f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Filter: kindIs("y")})
		f.AddRecords(m.Open[0], true, []batch.Record{{}, {Headers: batch.Headers(nil).Merge(map[string]string{"kind": "y"})}})
		f.Blob = hiddenObjects{Store: f.Blob, shown: func() bool { // once the first claim is written
			_, err := f.Bare.Get(t.Context(), record.CursorKey(m.Subscriptions["sub"].ID, m.Open[0].ID))
			return err == nil
		}}
		f.Restart()
		consumetest.WantOffsets(t, "unreadable", f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "sub", ByReference: byReference}))
		f.Advance(time.Minute)
		consumetest.WantOffsets(t, "readable again", f.Claim("a", 10), 1)
	}
}
