package consume_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestClaimAndAck(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(10)...)
	got := f.Claim("a", 6)
	consumetest.WantOffsets(t, "first claim", got, consumetest.Span(0, 6)...)
	for i, g := range got {
		if g.Body != "m"+string(rune('0'+i)) || g.Attempt != 1 {
			t.Errorf("message %d = %+v, want body m%d and attempt 1", i, g, i)
		}
	}
	consumetest.WantOffsets(t, "second claim", f.Claim("a", 6), consumetest.Span(6, 10)...)
	consumetest.WantOffsets(t, "third claim", f.Claim("a", 6))
	f.Ack("a", got)
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 6 || cur.Next != 10 || len(cur.Claims) != 1 {
		t.Errorf("cursor = %+v, want Committed 6, Next 10 and one claim", cur)
	}
	f.Ack("a", got) // repeating an ack is not an error
}

// TestStoreCalls asserts the cost of claims and acks. Ordering by key costs the same (TestKeyedStoreCalls). In
// addition, a dead letter costs one transaction of four ops, which ends the claim, appends, checks the source and
// keeps its object. Drained segments cost one read and one update for all that a claim finds
// (TestDrainedSegmentsCostNothing). A long poll that gets no signal repeats the reads of an empty poll
// (TestIdleWaitIsCheap).
func TestStoreCalls(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	teststore.WantOps(t, "empty poll of a new subscription", f.Count(func() { f.Claim("a", 10) }), "get 1, get head 1")
	f.Add(seg, false, consumetest.Numbered(10)...)
	var got []consumetest.Received
	teststore.WantOps(t, "first claim", f.Count(func() { got = f.Claim("a", 4) }), "get 1, get head 1, get payload 1, take 1")
	teststore.WantOps(t, "second claim", f.Count(func() { got = append(got, f.Claim("a", 4)...) }), "get cursor 1, get head 1, take 1")
	teststore.WantOps(t, "ack of all messages of one claim", f.Count(func() { f.Ack("a", got[:4]) }), "settle 1")
	teststore.WantOps(t, "ack of half a claim", f.Count(func() { f.Ack("a", got[4:6]) }), "settle 1")
	teststore.WantOps(t, "release", f.Count(func() { f.Release("a", got[6:8], consume.ReleaseOptions{}) }), "get cursor 1, settle 1")
	teststore.WantOps(t, "claim of retries and new messages", f.Count(func() { got = f.Claim("a", 10) }), "get cursor 1, get head 1, take 1")
	consumetest.WantOffsets(t, "claim of retries and new messages", got, 6, 7, 8, 9)
	teststore.WantOps(t, "empty poll", f.Count(func() { f.Claim("a", 10) }), "get cursor 1, get head 1")
	if n := f.Delay.Calls.Load(); n != 0 {
		t.Errorf("got %d promotions on a topic without delays, want 0", n)
	}
}

func TestStoreCallsInPages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	for range 3 * queue.RollRefs {
		f.Add(seg, false, consumetest.Numbered(1)...)
	}
	f.Claim("a", 1) // caches where the tail starts, and reads a page
	teststore.WantOps(t, "claim within a page that is known", f.Count(func() { f.Claim("a", 4) }), "get cursor 1, get payload 4, take 1")
	f.Claim("a", queue.RollRefs-5)
	teststore.WantOps(t, "claim at the start of the next page", f.Count(func() { f.Claim("a", 1) }),
		"get cursor 1, get payload 1, query page 1, take 1")
	f.Advance(3 * time.Second)
	teststore.WantOps(t, "claim once the head was not seen for a while", f.Count(func() { f.Claim("a", 1) }),
		"get cursor 1, get head 1, get payload 1, take 1")
}

func TestClaimAcrossPages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	n := queue.Offset(3*queue.RollRefs + 7)
	for range n {
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	}
	consumetest.WantOffsets(t, "one claim", f.Claim("a", 1000), consumetest.Span(0, n)...)
}

func TestClaimsStartAtDifferentSegments(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 4, nil)
	for _, seg := range m.Open {
		f.Add(seg, false, consumetest.Numbered(5)...)
	}
	first := make(map[queue.SegmentID]bool)
	for range 20 {
		got := f.Claim("a", 1)
		if len(got) != 1 {
			t.Fatalf("got %d messages, want 1", len(got))
		}
		first[got[0].Segment] = true
	}
	if len(first) < 2 {
		t.Error("all claims started at the same segment, want at least 2 different ones")
	}
	consumetest.WantOffsets(t, "after all were claimed", f.Claim("a", 10))
}

func TestClaimRespectsMaxBytes(t *testing.T) {
	big := strings.Repeat("x", 1000)
	for _, tc := range []struct {
		name     string
		batches  [][]consumetest.Message
		maxBytes int64
		want     []queue.Offset
	}{
		{name: "whole refs that fit", batches: [][]consumetest.Message{consumetest.Bodies(big, big), consumetest.Bodies(big, big)}, maxBytes: 4000, want: consumetest.Span(0, 4)},
		{name: "a part of a ref", batches: [][]consumetest.Message{consumetest.Bodies(big, big), consumetest.Bodies(big, big)}, maxBytes: 3500, want: consumetest.Span(0, 3)},
		{name: "first message of a batch exceeds the limit", batches: [][]consumetest.Message{consumetest.Bodies(big, big)}, maxBytes: 10, want: consumetest.Span(0, 1)},
		{name: "single first message exceeds the limit", batches: [][]consumetest.Message{consumetest.Bodies(big), consumetest.Bodies(big)}, maxBytes: 10, want: consumetest.Span(0, 1)},
		{
			name:     "stops at a message that does not fit",
			batches:  [][]consumetest.Message{consumetest.Bodies("1"), consumetest.Bodies(big), consumetest.Bodies("2")},
			maxBytes: 100,
			want:     consumetest.Span(0, 1),
		},
		{name: "empty bodies", batches: [][]consumetest.Message{consumetest.Bodies("", "", ""), consumetest.Bodies("")}, maxBytes: 1, want: consumetest.Span(0, 4)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, nil)
			for _, b := range tc.batches {
				f.Add(m.Open[0], false, b...)
			}
			consumetest.WantOffsets(t, "claim", f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 100, MaxBytes: tc.maxBytes}), tc.want...)
		})
	}
}

func TestExpiredMessagesAreNeverDelivered(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Message{Body: "gone", TTL: time.Minute}, consumetest.Message{Body: "gone", TTL: time.Minute}) // 0, 1
	f.Add(seg, false, consumetest.Message{Body: "a"}, consumetest.Message{Body: "gone", TTL: time.Minute}, consumetest.Message{Body: "b", TTL: time.Hour},
		consumetest.Message{Body: "gone", TTL: time.Minute}, consumetest.Message{Body: "c"})
	f.Add(seg, false, consumetest.Message{Body: "gone", TTL: time.Minute}) // 7
	f.Advance(time.Minute)
	got := f.Claim("a", 100)
	consumetest.WantOffsets(t, "claim", got, 2, 4, 6)
	f.Ack("a", got)
	if cur := f.Cursor(m, seg); cur.Committed != 8 || len(cur.Done) != 0 {
		t.Errorf("cursor = %+v, want all 8 messages done, including the expired ones", cur)
	}
	teststore.WantOps(t, "poll afterwards", f.Count(func() { f.Claim("a", 1) }), "get cursor 1, get head 1")
}

func TestMessagesThatExpireWhileHiddenAreNotRedelivered(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Message{Body: "a", TTL: time.Minute}, consumetest.Message{Body: "b"}, consumetest.Message{Body: "c", TTL: 2 * time.Minute})
	got := f.Claim("a", 10)
	f.Release("a", got[2:], consume.ReleaseOptions{HasDelay: true, Delay: 10 * time.Minute})
	f.Advance(10 * time.Minute)
	consumetest.WantOffsets(t, "after their ttl", f.Claim("a", 10), 1)
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 1 || len(cur.Retries) != 0 {
		t.Errorf("cursor = %+v, want Committed = 1, len(Retries) = 0", cur)
	}
}

func TestClaimSkipsManyExpiredMessages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	for range 100 {
		f.Add(m.Open[0], false, consumetest.Message{Body: "gone", TTL: time.Second})
	}
	f.Add(m.Open[0], false, consumetest.Message{Body: "here"})
	f.Advance(time.Second)
	consumetest.WantOffsets(t, "claim behind expired messages", f.Claim("a", 10), 100)
}

func TestTruncatedMessagesAreDone(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Numbered(10)...)
	got := f.Claim("a", 2)
	f.Truncate(seg, 5)
	consumetest.WantOffsets(t, "claim after truncation", f.Claim("a", 3), 5, 6, 7)
	f.Advance(time.Minute) // both claims expire: 0 and 1 are truncated, and the run from 5 is halved
	consumetest.WantOffsets(t, "what is left", f.Claim("a", 10), 5, 8, 9)
	if cur := f.Cursor(m, seg); cur.Committed != 5 {
		t.Errorf("cursor = %+v, want Committed 5, after the truncated messages", cur)
	}
	errs, err := f.Service.Ack(context.Background(), "a", "sub", consumetest.Receipts(got))
	f.WantNoErrors("ack of what was truncated while in flight", errs, err)
}

func TestClaimNoticesATruncationWithinPages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	for range 2*queue.RollRefs + 5 {
		f.Add(seg, false, consumetest.Numbered(1)...)
	}
	f.Claim("a", 1)
	f.Truncate(seg, queue.RollRefs+3)
	f.Advance(3 * time.Second)
	consumetest.WantOffsets(t, "claim", f.Claim("a", 2), queue.RollRefs+3, queue.RollRefs+4)
}

func TestClaimBeginsAtTheSubscriptionStart(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Numbered(10)...)
	m.Subscriptions["sub"].Cut = map[queue.SegmentID]queue.Offset{seg.ID: 7}
	consumetest.WantOffsets(t, "claim", f.Claim("a", 10), 7, 8, 9)
	if cur := f.Cursor(m, seg); cur.Committed != 7 {
		t.Errorf("Committed = %d, want 7", cur.Committed)
	}
}

func TestSealedSegmentsAreReadToTheirEnd(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	seg := m.Open[0] // the other segment stays empty
	f.Add(seg, false, consumetest.Numbered(3)...)
	for _, s := range m.Open {
		s.Sealed = 1
		if _, err := f.Bare.Apply(context.Background(), record.Seal{Segment: s.ID, Epoch: 1}); err != nil {
			t.Fatal(err)
		}
	}
	got := f.Claim("a", 10)
	consumetest.WantOffsets(t, "claim", got, 0, 1, 2)
	f.Ack("a", got)
	f.Claim("a", 10)
	if n := f.Count(func() { f.Claim("a", 10) }).Calls(); n != 0 {
		t.Errorf("got %d store calls for sealed and drained segments, want 0", n)
	}
}

func TestClaimRefreshesTheMapAtASealedHead(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	if _, err := f.Bare.Apply(context.Background(), record.Seal{Segment: m.Open[0].ID, Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	next := f.CreateTopic("b", 1, nil)
	f.Add(next.Open[0], false, consumetest.Numbered(1)...)
	after := *m
	after.Segments = append(after.Segments[:1:1], next.Segments...)
	f.Registry.OnReload = func() { f.Registry.Maps["a"] = &after }
	consumetest.WantOffsets(t, "claim", f.Claim("a", 10), 0)
}

func wantLimit(t *testing.T, err error, limit int) {
	t.Helper()
	qerr, ok := errors.AsType[*queue.Error](err)
	if !ok {
		t.Errorf("got error %v, want one with the limit %d", err, limit)
	} else if qerr.Limit != limit {
		t.Errorf("error %v has the limit %v, want %d", err, qerr.Limit, limit)
	}
}

func TestInFlightLimit(t *testing.T) {
	t.Run("messages in flight", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 5 })
		f.Add(m.Open[0], false, consumetest.Numbered(10)...)
		got := f.Claim("a", 10)
		consumetest.WantOffsets(t, "claim", got, consumetest.Span(0, 5)...)
		var err error
		teststore.WantOps(t, "claim past the limit", f.Count(func() {
			_, err = f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		}), "get cursor 1, get head 1")
		teststore.WantCode(t, err, queue.CodeTooManyInFlight)
		wantLimit(t, err, 5)
		f.Ack("a", got[:1])
		consumetest.WantOffsets(t, "claim after an ack", f.Claim("a", 10), 5)
		f.Release("a", got[1:2], consume.ReleaseOptions{})
		consumetest.WantOffsets(t, "claim after a release", f.Claim("a", 10), 1)
		f.Advance(time.Minute)
		if got := f.Claim("a", 10); len(got) == 0 {
			t.Error("got no messages, want those of the expired claims that fill the limit")
		}
	})
	t.Run("more in expired claims than may be in flight", func(t *testing.T) {
		for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Ordering = ordering })
			f.Add(m.Open[0], false, consumetest.Numbered(6)...)
			for range 6 {
				f.Claim("a", 1)
			}
			m.Subscriptions["sub"].MaxInFlight = 2
			f.Advance(time.Minute)
			for left := 6; left > 0; {
				got := f.Claim("a", 10)
				if len(got) == 0 || len(got) > 2 {
					t.Fatalf("ordering %q: got %d of %d messages, want 1 or 2", ordering, len(got), left)
				}
				if left > 2 && len(got) == 2 {
					_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
					teststore.WantCode(t, err, queue.CodeTooManyInFlight)
				}
				f.Ack("a", got)
				left -= len(got)
			}
		}
	})
	t.Run("scattered acks do not count", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = queue.MaxMaxInFlight })
		seg := m.Open[0]
		f.Add(seg, false, consumetest.Numbered(queue.MaxBatchRecords)...)
		got := f.Claim("a", queue.MaxBatchRecords)
		var odd []consumetest.Received
		for i := 1; i < len(got); i += 2 {
			odd = append(odd, got[i])
		}
		f.Ack("a", odd[:2048])
		f.Add(seg, false, consumetest.Numbered(1)...)
		if got := f.Claim("a", 10); len(got) != 1 || got[0].Offset != queue.MaxBatchRecords {
			t.Errorf("got %d messages, want only the new one", len(got))
		}
		f.Advance(time.Minute)
		if got := f.Claim("a", 10); len(got) == 0 {
			t.Error("got no messages, want those of the expired claim")
		}
	})
	t.Run("no error if no message is waiting", func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 1 })
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		f.Claim("a", 1)
		consumetest.WantOffsets(t, "claim", f.Claim("a", 1))
	})
}

func TestClaimRejectsInvalidArguments(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	f.CreateTopic("a", 1, nil)
	for _, tc := range []struct {
		name string
		req  consume.ClaimRequest
		code queue.Code
	}{
		{name: "no such topic", req: consume.ClaimRequest{Topic: "x", Subscription: "sub"}, code: queue.CodeTopicNotFound},
		{
			name: "no such subscription",
			req:  consume.ClaimRequest{Topic: "a", Subscription: "x"},
			code: queue.CodeSubscriptionNotFound,
		},
		{
			name: "max_messages",
			req:  consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: queue.MaxClaimMessages + 1},
			code: queue.CodeInvalidArgument,
		},
		{
			name: "max_bytes",
			req:  consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxBytes: queue.MaxClaimBytes + 1},
			code: queue.CodeInvalidArgument,
		},
		{
			name: "wait",
			req:  consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait + 1},
			code: queue.CodeInvalidArgument,
		},
		{
			name: "visibility",
			req:  consume.ClaimRequest{Topic: "a", Subscription: "sub", Visibility: time.Millisecond},
			code: queue.CodeInvalidArgument,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := f.Service.Claim(t.Context(), tc.req)
			teststore.WantCode(t, err, tc.code)
		})
	}
}

func TestSubscriptionsAreIndependent(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], true, consumetest.Numbered(3)...)
	second := *m.Subscriptions["sub"]
	second.Name, second.ID = "second", f.IDs.Subscription()
	m.Subscriptions["second"] = &second
	got := f.Claim("a", 10)
	f.Ack("a", got)
	other := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "second"})
	consumetest.WantOffsets(t, "second subscription", other, 0, 1, 2)
	errs, err := f.Service.Ack(t.Context(), "a", "second", consumetest.Receipts(got))
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
}
