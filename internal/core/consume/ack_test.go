package consume_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestAckReportsAResultPerReceipt(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(4)...)
	f.Add(m.Open[1], false, consumetest.Numbered(4)...)
	got := f.Claim("a", 8)
	unknown := got[6].Receipt()
	unknown.Claim[0]++
	foreign := got[0].Receipt()
	foreign.Segment = f.IDs.Segment()
	backwards := got[0].Receipt()
	backwards.Lo, backwards.Hi = 3, 3
	whole := queue.Receipt{Segment: got[0].Segment, Claim: got[0].Claim, Lo: 0, Hi: 4}
	past := queue.Receipt{Segment: got[0].Segment, Claim: got[0].Claim, Lo: 2, Hi: 5}
	list := []queue.Receipt{unknown, got[0].Receipt(), foreign, got[5].Receipt(), backwards, whole, past, got[0].Receipt()}
	var errs []error
	s := f.Count(func() {
		var err error
		if errs, err = f.Service.Ack(t.Context(), "a", "sub", list); err != nil {
			t.Fatal(err)
		}
	})
	teststore.WantOps(t, "ack", s, "get cursor 1, settle 3")
	want := []queue.Code{queue.CodeClaimLost, "", queue.CodeClaimLost, "", queue.CodeInvalidArgument, "", queue.CodeClaimLost, ""}
	for i, err := range errs {
		if (err == nil) != (want[i] == "") || err != nil && queue.CodeOf(err) != want[i] {
			t.Errorf("receipt %d: got %v, want code %q", i, err, want[i])
		}
	}
	if cur := f.Cursor(m, m.Segment(got[0].Segment)); cur.Committed != 4 {
		t.Errorf("cursor = %+v, want Committed = 4", cur)
	}
}

func TestAckMakesOneUpdatePerRecord(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(100)...)
	var got []consumetest.Received
	for range 10 {
		got = append(got, f.Claim("a", 10)...)
	}
	teststore.WantOps(t, "ack", f.Count(func() { f.Ack("a", got) }), "get cursor 1, take 1")
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 100 || len(cur.Done) != 0 {
		t.Errorf("cursor = %+v, want Committed = 100, len(Done) = 0", cur)
	}
}

func TestMessagesAckedBehindAGapAreNotRedelivered(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(9)...)
	got := f.Claim("a", 9)
	f.Ack("a", []consumetest.Received{got[1], got[3], got[4], got[8]})
	f.Advance(30 * time.Second)
	var again []queue.Offset
	for range 6 {
		again = append(again, consumetest.Offsets(f.Claim("a", 10))...)
	}
	if fmt.Sprint(again) != "[0 2 5 6 7]" {
		t.Errorf("redelivered offsets %v, want [0 2 5 6 7]", again)
	}
}

func TestExtendPostponesRedelivery(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	got := f.Claim("a", 3)
	f.Ack("a", got[2:])
	errs, err := f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(got), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if errs[0] != nil || errs[1] != nil {
		t.Errorf("extend returned %v, want the first two receipts to succeed", errs)
	}
	teststore.WantCode(t, errs[2], queue.CodeClaimLost)
	f.Advance(time.Minute - time.Millisecond)
	consumetest.WantOffsets(t, "before the end", f.Claim("a", 10))
	f.Advance(time.Millisecond)
	consumetest.WantOffsets(t, "at the end", f.Claim("a", 10), 0)
	_, err = f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(got), 13*time.Hour)
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

func TestExtendDoesNotBlockAcks(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(10)...)
	got := f.Claim("a", 10)
	errs, err := f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(got[2:8]), time.Hour)
	f.WantNoErrors("extend", errs, err)
	f.Ack("a", got)
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 10 || len(cur.Claims) != 0 {
		t.Errorf("cursor = %+v, want Committed = 10, len(Claims) = 0", cur)
	}
}

func TestReleaseDelays(t *testing.T) {
	backoff := func(_ *record.Topic, s *record.Subscription) { s.Backoff = []time.Duration{time.Second, time.Minute} }
	for _, tc := range []struct {
		name   string
		change func(*record.Topic, *record.Subscription)
		how    consume.ReleaseOptions
		want   []time.Duration // after the first, second and third delivery
	}{
		{name: "at once", how: consume.ReleaseOptions{}, want: []time.Duration{0, 0, 0}},
		{
			name: "own delay",
			how:  consume.ReleaseOptions{HasDelay: true, Delay: 5 * time.Second},
			want: []time.Duration{5 * time.Second, 5 * time.Second, 5 * time.Second},
		},
		{
			name:   "backoff",
			change: backoff,
			how:    consume.ReleaseOptions{},
			want:   []time.Duration{time.Second, time.Minute, time.Minute},
		},
		{
			name:   "own delay over backoff",
			change: backoff,
			how:    consume.ReleaseOptions{HasDelay: true},
			want:   []time.Duration{0, 0, 0},
		},
		{
			name:   "uncounted",
			change: backoff,
			how:    consume.ReleaseOptions{Uncounted: true},
			want:   []time.Duration{time.Second, time.Second, time.Second},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m := f.CreateTopic("a", 1, tc.change)
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
			for i, d := range tc.want {
				got := f.Claim("a", 1)
				want := uint32(i + 1)
				if tc.how.Uncounted {
					want = 1
				}
				if len(got) != 1 || got[0].Attempt != want {
					t.Fatalf("delivery %d: got %+v, want one message at attempt %d", i+1, got, want)
				}
				f.Release("a", got, tc.how)
				if d > 0 {
					f.Advance(d - time.Millisecond)
					consumetest.WantOffsets(t, "before the delay is over", f.Claim("a", 1))
					f.Advance(time.Millisecond)
				}
			}
		})
	}
}

func TestReleaseAndAckRejectInvalidArguments(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	rs := consumetest.Receipts(f.Claim("a", 1))
	for name, how := range map[string]consume.ReleaseOptions{
		"delay":         {HasDelay: true, Delay: queue.MaxReleaseDelay + time.Second},
		"reason":        {Reason: strings.Repeat("x", 257)},
		"reason's text": {Reason: "\xff"},
	} {
		_, err := f.Service.Release(t.Context(), "a", "sub", rs, how)
		if queue.CodeOf(err) != queue.CodeInvalidArgument {
			t.Errorf("%s: got %v, want an invalid argument", name, err)
		}
	}
	_, err := f.Service.Ack(t.Context(), "a", "sub", nil)
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
	_, err = f.Service.Ack(t.Context(), "a", "sub", make([]queue.Receipt, queue.MaxReceipts+1))
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

func TestSecondReleaseReportsClaimLost(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	got := f.Claim("a", 2)
	f.Release("a", got[:1], consume.ReleaseOptions{})
	errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got), consume.ReleaseOptions{})
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
	if errs[1] != nil {
		t.Error(errs[1])
	}
}

func TestReleaseReasonsDoNotOverflowTheCursor(t *testing.T) {
	const n = 4000
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(n)...)
	got := f.Claim("a", n)
	var odd []consumetest.Received
	for i := 0; i < n; i += 2 {
		odd = append(odd, got[i])
	}
	f.Release("a", odd, consume.ReleaseOptions{Reason: strings.Repeat("x", 256)})
	if st, err := f.Backlog().Status(t.Context(), "a", "sub"); err != nil || st.Ready != n/2 || st.InFlight != n/2 {
		t.Errorf("status = %+v, %v; want %d ready and as many in flight", st, err, n/2)
	}
}

// Receipts of unknown segments are lost, and cost one reload of the topic however many there are. That reload finds a
// segment which is new only to this process.
func TestReceiptsOfUnknownSegments(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	got := f.Claim("a", 1)
	stale := *m
	stale.Segments, stale.Open = nil, nil
	f.Registry.Maps["a"] = &stale
	f.Registry.OnReload = func() { f.Registry.Maps["a"] = m }
	list := []queue.Receipt{{Segment: f.IDs.Segment(), Hi: 1}, got[0].Receipt(), {Segment: f.IDs.Segment(), Hi: 1}}
	errs, err := f.Service.Ack(t.Context(), "a", "sub", list)
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
	teststore.WantCode(t, errs[2], queue.CodeClaimLost)
	if errs[1] != nil || f.Registry.Reloads != 1 {
		t.Errorf("got %v after %d reloads, want success after 1", errs[1], f.Registry.Reloads)
	}
}

// The receipt is from a recreated subscription that this process does not know of, and which has been deleted since.
// The ack must not succeed.
func TestReceiptsOfDeletedSubscription(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	old := f.CreateTopic("a", 1, nil)
	f.Add(old.Open[0], false, consumetest.Numbered(1)...)
	f.Ack("a", f.Claim("a", 1))
	sub := *old.Subscriptions["sub"]
	sub.ID = f.IDs.Subscription()
	anew, gone := *old, *old
	anew.Subscriptions = map[string]*record.Subscription{"sub": &sub}
	gone.Subscriptions = nil
	f.Registry.Maps["a"] = &anew
	list := []queue.Receipt{f.Claim("a", 1)[0].Receipt()}
	f.Registry.Maps["a"] = old
	f.Registry.OnReload = func() { f.Registry.Maps["a"] = &gone }
	errs, err := f.Service.Ack(t.Context(), "a", "sub", list)
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeSubscriptionNotFound)
}

// A seek gives a subscription a new ID. A process that still has the old ID must not evaluate the new subscription's
// receipts against the old cursor.
func TestReceiptsOfMovedSubscription(t *testing.T) {
	for _, act := range []string{"ack", "extend", "release"} {
		t.Run(act, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			old := f.CreateTopic("a", 1, nil)
			f.Add(old.Open[0], false, consumetest.Numbered(1)...)
			f.Ack("a", f.Claim("a", 1))
			sub := *old.Subscriptions["sub"]
			sub.ID = f.IDs.Subscription()
			moved := *old
			moved.Subscriptions = map[string]*record.Subscription{"sub": &sub}
			f.Registry.Maps["a"] = &moved
			list := []queue.Receipt{f.Claim("a", 1)[0].Receipt()}
			f.Registry.Maps["a"] = old
			f.Registry.OnReload = func() { f.Registry.Maps["a"] = &moved }
			var errs []error
			var err error
			switch act {
			case "ack":
				errs, err = f.Service.Ack(t.Context(), "a", "sub", list)
			case "extend":
				errs, err = f.Service.Extend(t.Context(), "a", "sub", list, time.Hour)
			case "release":
				errs, err = f.Service.Release(t.Context(), "a", "sub", list, consume.ReleaseOptions{})
			}
			if err != nil || errs[0] != nil {
				t.Fatal(err, errs)
			}
			cur := f.Cursor(&moved, old.Open[0])
			part := record.Part{}
			if c := cur.Claims[list[0].Claim]; len(c.Parts) > 0 {
				part = c.Parts[0]
			}
			if ok := map[string]bool{
				"ack": cur.Committed == 1, "extend": part.Expires.Sub(f.Millis()) > time.Minute, "release": len(cur.Retries) == 1,
			}; !ok[act] {
				t.Errorf("cursor = %+v, want it to show the %s", cur, act)
			}
		})
	}
}

func TestExtendReportsPurgedMessagesAsLost(t *testing.T) {
	f := layout{}.build(t)
	f.m.Topic.Start.Marks = map[queue.SegmentID]record.Mark{f.seg.ID: {Offset: 2}}
	errs, err := f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(f.held), time.Hour)
	f.WantNoErrors("extend", errs[1:], err)
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
}

func TestSettleReportsFailedLookups(t *testing.T) {
	f := layout{}.build(t)
	receipts := consumetest.Receipts(f.held)
	_, err := f.Service.Ack(t.Context(), "missing", "sub", receipts)
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
	_, err = f.Service.Release(t.Context(), "missing", "sub", receipts, consume.ReleaseOptions{DeadLetter: true})
	teststore.WantCode(t, err, queue.CodeTopicNotFound)

	id := queue.MessageID{Segment: f.IDs.Segment()}
	if _, ok, err := f.Service.CurrentReceipt(t.Context(), f.m, f.sub, id); ok || err != nil {
		t.Errorf("in an unknown segment, got %v, %v; want no receipt", ok, err)
	}
	// The segment may be new, so the claim must not be reported as lost, nor the message as done.
	f.Registry.ReloadErr = &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	f.held[0].Segment = id.Segment
	for name, err := range map[string]error{
		"Ack":            teststore.LastError(f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(f.held))),
		"AckWith":        f.ackSupplied(f.Service, f.held, transactIn(f.Meta)),
		"CurrentReceipt": teststore.LastError(f.Service.CurrentReceipt(t.Context(), f.m, f.sub, id)),
	} {
		if !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("%s: got %v, want the error of the reload", name, err)
		}
	}
}
