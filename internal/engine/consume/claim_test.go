package consume_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestClaimAndAck(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	f.add(m.Open[0], false, numbered(10)...)
	got := f.claim("a", 6)
	wantOffsets(t, "first claim", got, span(0, 6)...)
	for i, g := range got {
		if g.body != "m"+string(rune('0'+i)) || g.attempt != 1 {
			t.Errorf("message %d = %+v, want body m%d and attempt 1", i, g, i)
		}
	}
	wantOffsets(t, "second claim", f.claim("a", 6), span(6, 10)...)
	wantOffsets(t, "third claim", f.claim("a", 6))
	f.ack("a", got)
	if cur := f.cursor(m, m.Open[0]); cur.Committed != 6 || cur.Next != 10 || len(cur.Claims) != 1 {
		t.Errorf("cursor = %+v, want Committed 6, Next 10 and one claim", cur)
	}
	f.ack("a", got) // repeating an ack is not an error
}

// TestStoreCalls asserts the cost of claims and acks. Ordering by key costs the same (TestKeyedStoreCalls). In
// addition, a dead letter costs one transaction of four ops, which ends the claim, appends, checks the source and
// keeps its object. Drained segments cost one read and one update for all that a claim finds
// (TestDrainedSegmentsCostNothing). A long poll that gets no signal repeats the reads of an empty poll
// (TestIdleWaitIsCheap).
func TestStoreCalls(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	teststore.WantOps(t, "empty poll of a new subscription", f.Count(func() { f.claim("a", 10) }), "get 1, get head 1")
	f.add(seg, false, numbered(10)...)
	var got []received
	teststore.WantOps(t, "first claim", f.Count(func() { got = f.claim("a", 4) }), "get 1, get head 1, get payload 1, take 1")
	teststore.WantOps(t, "second claim", f.Count(func() { got = append(got, f.claim("a", 4)...) }), "get cursor 1, get head 1, take 1")
	teststore.WantOps(t, "ack of all messages of one claim", f.Count(func() { f.ack("a", got[:4]) }), "settle 1")
	teststore.WantOps(t, "ack of half a claim", f.Count(func() { f.ack("a", got[4:6]) }), "settle 1")
	teststore.WantOps(t, "release", f.Count(func() { f.release("a", got[6:8], consume.ReleaseOptions{}) }), "get cursor 1, settle 1")
	teststore.WantOps(t, "claim of retries and new messages", f.Count(func() { got = f.claim("a", 10) }), "get cursor 1, get head 1, take 1")
	wantOffsets(t, "claim of retries and new messages", got, 6, 7, 8, 9)
	teststore.WantOps(t, "empty poll", f.Count(func() { f.claim("a", 10) }), "get cursor 1, get head 1")
	if n := f.delay.calls.Load(); n != 0 {
		t.Errorf("got %d promotions on a topic without delays, want 0", n)
	}
}

func TestStoreCallsInPages(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	for range 3 * queue.RollRefs {
		f.add(seg, false, numbered(1)...)
	}
	f.claim("a", 1) // caches where the tail starts, and reads a page
	teststore.WantOps(t, "claim within a page that is known", f.Count(func() { f.claim("a", 4) }), "get cursor 1, get payload 4, take 1")
	f.claim("a", queue.RollRefs-5)
	teststore.WantOps(t, "claim at the start of the next page", f.Count(func() { f.claim("a", 1) }),
		"get cursor 1, get payload 1, query page 1, take 1")
	f.Advance(3 * time.Second)
	teststore.WantOps(t, "claim once the head was not seen for a while", f.Count(func() { f.claim("a", 1) }),
		"get cursor 1, get head 1, get payload 1, take 1")
}

func TestClaimAcrossPages(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	n := queue.Offset(3*queue.RollRefs + 7)
	for range n {
		f.add(m.Open[0], false, numbered(1)...)
	}
	wantOffsets(t, "one claim", f.claim("a", 1000), span(0, n)...)
}

func TestClaimsStartAtDifferentSegments(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 4, nil)
	for _, seg := range m.Open {
		f.add(seg, false, numbered(5)...)
	}
	first := make(map[queue.SegmentID]bool)
	for range 20 {
		got := f.claim("a", 1)
		if len(got) != 1 {
			t.Fatalf("got %d messages, want 1", len(got))
		}
		first[got[0].seg] = true
	}
	if len(first) < 2 {
		t.Error("all claims started at the same segment, want at least 2 different ones")
	}
	wantOffsets(t, "after all were claimed", f.claim("a", 10))
}

func TestClaimRespectsMaxBytes(t *testing.T) {
	big := strings.Repeat("x", 1000)
	for _, tc := range []struct {
		name     string
		batches  [][]testMessage
		maxBytes int64
		want     []queue.Offset
	}{
		{name: "whole refs that fit", batches: [][]testMessage{bodies(big, big), bodies(big, big)}, maxBytes: 4000, want: span(0, 4)},
		{name: "a part of a ref", batches: [][]testMessage{bodies(big, big), bodies(big, big)}, maxBytes: 3500, want: span(0, 3)},
		{name: "first message of a batch exceeds the limit", batches: [][]testMessage{bodies(big, big)}, maxBytes: 10, want: span(0, 1)},
		{name: "single first message exceeds the limit", batches: [][]testMessage{bodies(big), bodies(big)}, maxBytes: 10, want: span(0, 1)},
		{
			name:     "stops at a message that does not fit",
			batches:  [][]testMessage{bodies("1"), bodies(big), bodies("2")},
			maxBytes: 100,
			want:     span(0, 1),
		},
		{name: "empty bodies", batches: [][]testMessage{bodies("", "", ""), bodies("")}, maxBytes: 1, want: span(0, 4)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture(t, options{})
			m := f.createTopic("a", 1, nil)
			for _, b := range tc.batches {
				f.add(m.Open[0], false, b...)
			}
			wantOffsets(t, "claim", f.claimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 100, MaxBytes: tc.maxBytes}), tc.want...)
		})
	}
}

func TestExpiredMessagesAreNeverDelivered(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	f.add(seg, false, testMessage{body: "gone", ttl: time.Minute}, testMessage{body: "gone", ttl: time.Minute}) // 0, 1
	f.add(seg, false, testMessage{body: "a"}, testMessage{body: "gone", ttl: time.Minute}, testMessage{body: "b", ttl: time.Hour},
		testMessage{body: "gone", ttl: time.Minute}, testMessage{body: "c"})
	f.add(seg, false, testMessage{body: "gone", ttl: time.Minute}) // 7
	f.Advance(time.Minute)
	got := f.claim("a", 100)
	wantOffsets(t, "claim", got, 2, 4, 6)
	f.ack("a", got)
	if cur := f.cursor(m, seg); cur.Committed != 8 || len(cur.Done) != 0 {
		t.Errorf("cursor = %+v, want all 8 messages done, including the expired ones", cur)
	}
	teststore.WantOps(t, "poll afterwards", f.Count(func() { f.claim("a", 1) }), "get cursor 1, get head 1")
}

func TestMessagesThatExpireWhileHiddenAreNotRedelivered(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	f.add(m.Open[0], false, testMessage{body: "a", ttl: time.Minute}, testMessage{body: "b"}, testMessage{body: "c", ttl: 2 * time.Minute})
	got := f.claim("a", 10)
	f.release("a", got[2:], consume.ReleaseOptions{HasDelay: true, Delay: 10 * time.Minute})
	f.Advance(10 * time.Minute)
	wantOffsets(t, "after their ttl", f.claim("a", 10), 1)
	if cur := f.cursor(m, m.Open[0]); cur.Committed != 1 || len(cur.Retries) != 0 {
		t.Errorf("cursor = %+v, want Committed = 1, len(Retries) = 0", cur)
	}
}

func TestClaimSkipsManyExpiredMessages(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	for range 100 {
		f.add(m.Open[0], false, testMessage{body: "gone", ttl: time.Second})
	}
	f.add(m.Open[0], false, testMessage{body: "here"})
	f.Advance(time.Second)
	wantOffsets(t, "claim behind expired messages", f.claim("a", 10), 100)
}

func TestTruncatedMessagesAreDone(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	f.add(seg, false, numbered(10)...)
	got := f.claim("a", 2)
	f.truncate(seg, 5)
	wantOffsets(t, "claim after truncation", f.claim("a", 3), 5, 6, 7)
	f.Advance(time.Minute) // both claims expire: 0 and 1 are truncated, and the run from 5 is halved
	wantOffsets(t, "what is left", f.claim("a", 10), 5, 8, 9)
	if cur := f.cursor(m, seg); cur.Committed != 5 {
		t.Errorf("cursor = %+v, want Committed 5, after the truncated messages", cur)
	}
	errs, err := f.svc.Ack(context.Background(), "a", "sub", receipts(got))
	f.wantNoErrors("ack of what was truncated while in flight", errs, err)
}

func (f *fixture) truncate(seg *record.Segment, start queue.Offset) {
	f.T.Helper()
	h, _, err := meta.Fetch[*record.Head](context.Background(), f.bare, record.HeadKey(seg.ID))
	if err != nil {
		f.T.Fatal(err)
	}
	next := *h
	next.Start = start
	f.put(&next)
}

func TestClaimNoticesATruncationWithinPages(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	for range 2*queue.RollRefs + 5 {
		f.add(seg, false, numbered(1)...)
	}
	f.claim("a", 1)
	f.truncate(seg, queue.RollRefs+3)
	f.Advance(3 * time.Second)
	wantOffsets(t, "claim", f.claim("a", 2), queue.RollRefs+3, queue.RollRefs+4)
}

func TestClaimBeginsAtTheSubscriptionStart(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	seg := m.Open[0]
	f.add(seg, false, numbered(10)...)
	m.Subscriptions["sub"].Cut = map[queue.SegmentID]queue.Offset{seg.ID: 7}
	wantOffsets(t, "claim", f.claim("a", 10), 7, 8, 9)
	if cur := f.cursor(m, seg); cur.Committed != 7 {
		t.Errorf("Committed = %d, want 7", cur.Committed)
	}
}

func TestSealedSegmentsAreReadToTheirEnd(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 2, nil)
	seg := m.Open[0] // the other segment stays empty
	f.add(seg, false, numbered(3)...)
	for _, s := range m.Open {
		s.Sealed = 1
		if _, err := f.bare.Apply(context.Background(), record.Seal{Segment: s.ID, Epoch: 1}); err != nil {
			t.Fatal(err)
		}
	}
	got := f.claim("a", 10)
	wantOffsets(t, "claim", got, 0, 1, 2)
	f.ack("a", got)
	f.claim("a", 10)
	if n := f.Count(func() { f.claim("a", 10) }).Calls(); n != 0 {
		t.Errorf("got %d store calls for sealed and drained segments, want 0", n)
	}
}

func TestClaimRefreshesTheMapAtASealedHead(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	if _, err := f.bare.Apply(context.Background(), record.Seal{Segment: m.Open[0].ID, Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	next := f.createTopic("b", 1, nil)
	f.add(next.Open[0], false, numbered(1)...)
	after := *m
	after.Segments = append(after.Segments[:1:1], next.Segments...)
	f.registry.onReload = func() { f.registry.maps["a"] = &after }
	wantOffsets(t, "claim", f.claim("a", 10), 0)
}

func wantLimit(t *testing.T, err error, limit int) {
	t.Helper()
	var qerr *queue.Error
	if !errors.As(err, &qerr) {
		t.Errorf("got error %v, want one with the limit %d", err, limit)
	} else if qerr.Limit != limit {
		t.Errorf("error %v has the limit %v, want %d", err, qerr.Limit, limit)
	}
}

func TestInFlightLimit(t *testing.T) {
	t.Run("messages in flight", func(t *testing.T) {
		f := newFixture(t, options{})
		m := f.createTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 5 })
		f.add(m.Open[0], false, numbered(10)...)
		got := f.claim("a", 10)
		wantOffsets(t, "claim", got, span(0, 5)...)
		var err error
		teststore.WantOps(t, "claim past the limit", f.Count(func() {
			_, err = f.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		}), "get cursor 1, get head 1")
		teststore.WantCode(t, err, queue.CodeTooManyInFlight)
		wantLimit(t, err, 5)
		f.ack("a", got[:1])
		wantOffsets(t, "claim after an ack", f.claim("a", 10), 5)
		f.release("a", got[1:2], consume.ReleaseOptions{})
		wantOffsets(t, "claim after a release", f.claim("a", 10), 1)
		f.Advance(time.Minute)
		if got := f.claim("a", 10); len(got) == 0 {
			t.Error("got no messages, want those of the expired claims that fill the limit")
		}
	})
	t.Run("more in expired claims than may be in flight", func(t *testing.T) {
		for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
			f := newFixture(t, options{})
			m := f.createTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Ordering = ordering })
			f.add(m.Open[0], false, numbered(6)...)
			for range 6 {
				f.claim("a", 1)
			}
			m.Subscriptions["sub"].MaxInFlight = 2
			f.Advance(time.Minute)
			for left := 6; left > 0; {
				got := f.claim("a", 10)
				if len(got) == 0 || len(got) > 2 {
					t.Fatalf("ordering %q: got %d of %d messages, want 1 or 2", ordering, len(got), left)
				}
				if left > 2 && len(got) == 2 {
					_, err := f.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
					teststore.WantCode(t, err, queue.CodeTooManyInFlight)
				}
				f.ack("a", got)
				left -= len(got)
			}
		}
	})
	t.Run("scattered acks do not count", func(t *testing.T) {
		f := newFixture(t, options{})
		m := f.createTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = queue.MaxMaxInFlight })
		seg := m.Open[0]
		f.add(seg, false, numbered(queue.MaxBatchRecords)...)
		got := f.claim("a", queue.MaxBatchRecords)
		var odd []received
		for i := 1; i < len(got); i += 2 {
			odd = append(odd, got[i])
		}
		f.ack("a", odd[:2048])
		f.add(seg, false, numbered(1)...)
		if got := f.claim("a", 10); len(got) != 1 || got[0].off != queue.MaxBatchRecords {
			t.Errorf("got %d messages, want only the new one", len(got))
		}
		f.Advance(time.Minute)
		if got := f.claim("a", 10); len(got) == 0 {
			t.Error("got no messages, want those of the expired claim")
		}
	})
	t.Run("no error if no message is waiting", func(t *testing.T) {
		f := newFixture(t, options{})
		m := f.createTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 1 })
		f.add(m.Open[0], false, numbered(1)...)
		f.claim("a", 1)
		wantOffsets(t, "claim", f.claim("a", 1))
	})
}

func TestClaimRejectsInvalidArguments(t *testing.T) {
	f := newFixture(t, options{})
	f.createTopic("a", 1, nil)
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
			_, err := f.svc.Claim(t.Context(), tc.req)
			teststore.WantCode(t, err, tc.code)
		})
	}
}

func TestClaimUsesTheRequestedVisibilityTimeout(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	f.add(m.Open[0], false, numbered(2)...)
	own := f.claimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Visibility: 5 * time.Second})
	f.claim("a", 1)
	f.Advance(5*time.Second - time.Millisecond)
	wantOffsets(t, "before its own timeout", f.claim("a", 10))
	f.Advance(time.Millisecond)
	again := f.claim("a", 10)
	wantOffsets(t, "after its own timeout", again, 0)
	if again[0].attempt != 2 {
		t.Errorf("attempt = %d, want 2", again[0].attempt)
	}
	errs, err := f.svc.Ack(t.Context(), "a", "sub", receipts(own))
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
	f.ack("a", again)
}

func TestSubscriptionsAreIndependent(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	f.add(m.Open[0], true, numbered(3)...)
	second := *m.Subscriptions["sub"]
	second.Name, second.ID = "second", f.IDs.Subscription()
	m.Subscriptions["second"] = &second
	got := f.claim("a", 10)
	f.ack("a", got)
	other := f.claimWith(consume.ClaimRequest{Topic: "a", Subscription: "second"})
	wantOffsets(t, "second subscription", other, 0, 1, 2)
	errs, err := f.svc.Ack(t.Context(), "a", "second", receipts(got))
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
}
