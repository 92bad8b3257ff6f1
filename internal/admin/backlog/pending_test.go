package backlog_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// wantPending checks the pending messages of "a", each written as offset:key:state:attempts.
func wantPending(f *consumetest.Fixture, state backlog.PendingState, want string) {
	f.T.Helper()
	var got []string
	for _, m := range f.ListPending(state, 2) {
		got = append(got, fmt.Sprintf("%d:%s:%s:%d", m.ID.Offset, m.Key, m.State, m.Attempts))
	}
	if have := strings.Join(got, " "); have != want {
		f.T.Errorf("pending messages are %q, want %q", have, want)
	}
}

func forAll(action backlog.PendingAction) backlog.PendingChange {
	return backlog.PendingChange{Action: action, All: true}
}

// newStuckKeys returns an ordered subscription in which a0 waits for an hour, a1 was skipped behind it, b0 is in flight,
// and no claim has reached c0 and d0. held has the receipt of b0.
func newStuckKeys(t *testing.T) (f *consumetest.Fixture, seg *record.Segment, held []consumetest.Received) {
	f = consumetest.New(t, consumetest.Options{})
	f.CreateTopic("dead", 1, nil)
	_, seg = f.CreateOrdered(func(s *record.Subscription) { s.DeadLetterTopic, s.Backoff = "dead", []time.Duration{time.Hour} })
	f.AddKeys(seg, true, "a0 a1 b0 c0 d0")
	f.Release("a", f.WantClaim("first", 1, "a0"), consume.ReleaseOptions{Reason: "boom"})
	held = f.WantClaim("other key", 1, "b0")
	return f, seg, held
}

func TestListPending(t *testing.T) {
	f, seg, held := newStuckKeys(t)
	f.Restart()
	var got []backlog.PendingMessage
	f.WantOps("list", "get cursor 1, get head 1, get object 1", func() { got = f.ListPending("", 100) })
	now, ids := f.Millis(), consumetest.MessageIDs(seg, 0, 2)
	want := []backlog.PendingMessage{
		{ID: ids[0], Key: []byte("a"), State: backlog.PendingWaiting, Attempts: 1, Reason: "boom", Visible: now, NextAttempt: now.Add(time.Hour)},
		{ID: ids[1], Key: []byte("b"), State: backlog.PendingInFlight, Attempts: 1, Visible: now, ClaimExpires: now.Add(30 * time.Second)},
	}
	want[0].Created, want[1].Created, want[1].Claimed, want[1].Consumer = now, now, true, record.ConsumerOf(held[0].Claim)
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("listed %+v, want %+v", got, want)
	}
	wantPending(f, backlog.PendingWaiting, "0:a:waiting:1")
	wantPending(f, backlog.PendingInFlight, "2:b:in_flight:1")
	f.Advance(time.Minute)
	wantPending(f, "", "0:a:waiting:1 2:b:waiting:1")
	f.Truncate(seg, 1)
	wantPending(f, "", "2:b:waiting:1")
}

func TestOperatorReleaseIsNoFailure(t *testing.T) {
	f, seg, held := newStuckKeys(t)
	f.WantOps("release", "get cursor 1, settle 1", func() { f.WantChange(consumetest.ByID(backlog.ActionRelease, seg, 0, 2, 2), 1, "not in flight") })
	errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(held))
	f.Must(err)
	teststore.WantCode(t, errs[0], queue.CodeClaimLost)
	if again := f.WantClaim("without backoff", 1, "b0"); again[0].Attempt != 1 {
		t.Errorf("the next delivery is attempt %d, want 1", again[0].Attempt)
	}
}

func TestOperatorRetry(t *testing.T) {
	f, seg, _ := newStuckKeys(t)
	f.Ack("a", f.WantClaim("the other keys", 10, "c0 d0"))
	f.WantOps("retry", "get cursor 1, take 1", func() {
		f.WantChange(consumetest.ByID(backlog.ActionRetry, seg, 0, 1, 2), 1, "not waiting", "not waiting")
	})
	f.WantChange(consumetest.ByID(backlog.ActionRetry, seg, 0), 0, "already due")
	f.WantClaim("retried", 1, "a0")

	f.Advance(time.Minute) // the second claim of a0 expires, and backs off
	f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 2), 1)
	f.WantChange(forAll(backlog.ActionRetry), 1)
	if again := f.WantClaim("retried after an expiry", 1, "a0"); again[0].Attempt != 3 {
		t.Errorf("the next delivery is attempt %d, want 3", again[0].Attempt)
	}
}

func TestAllLeavesUndeliveredMessagesAlone(t *testing.T) {
	for action, wantOps := range map[backlog.PendingAction]string{
		backlog.ActionSkip:       "get cursor 1, settle 1, take 1",
		backlog.ActionDeadLetter: "append 2, get cursor 1, get head 1, put hold 2, settle 1, take 1, transact 2, trim 2",
	} {
		f, _, _ := newStuckKeys(t)
		f.WantOps("dry run", "get cursor 1", func() { f.WantChange(backlog.PendingChange{Action: action, All: true, DryRun: true}, 2) })
		f.WantChange(backlog.PendingChange{Action: action, All: true, DryRun: true, State: backlog.PendingWaiting}, 1)
		f.WantOps(string(action), wantOps, func() { f.WantChange(forAll(action), 2) })
		f.WantClaim("the rest", 10, "a1 c0 d0")
	}
	for name, config := range consumetest.FairKinds() {
		f, m := consumetest.NewWithConfig(t, config)
		f.Flood(m, "a", 1500)
		f.Send(m, "b0")
		f.ClaimUntil("b0", 10, 5)
		before := f.Status()
		f.WantChange(forAll(backlog.ActionSkip), int(before.InFlight))
		if after := f.Status(); after.Ready != before.Ready || after.Ready < 1400 {
			t.Errorf("%s: skipping all changed the ready messages from %d to %d", name, before.Ready, after.Ready)
		}
	}
}

func TestDeadLetterByIDInEveryState(t *testing.T) {
	f, seg, _ := newStuckKeys(t)
	var finished, moved int
	f.Deps.Finished = func(_ *record.Subscription, acked, dead int) { finished += acked + dead }
	f.Deps.DeadLettered = func(n int) { moved += n }
	f.Restart()
	req := consumetest.ByID(backlog.ActionDeadLetter, seg, 0, 1, 2, 4, 5)
	req.IDs = append(req.IDs, queue.MessageID{Segment: f.IDs.Segment()})
	for _, req.DryRun = range []bool{true, false} {
		f.WantChange(req, 4, "no such message", "no such message")
	}
	f.WantChange(consumetest.ByID(backlog.ActionDeadLetter, seg, 0), 0, "already finished")
	f.WantClaim("the message in between", 10, "c0")
	req = consumetest.ByID(backlog.ActionDeadLetter, seg, 3)
	req.Reason = "ticket 7"
	f.WantChange(req, 1)

	var got []string
	for _, m := range f.DeadLetters() {
		got = append(got, m.Body+":"+m.Headers[queue.HeaderDeadAttempts]+":"+m.Headers[queue.HeaderDeadReason])
	}
	want := []string{"a0:1:boom", "a1:0:operator", "d0:0:operator", "b0:1:operator", "c0:1:ticket 7"}
	if !slices.Equal(got, want) || finished != 5 || moved != 5 {
		t.Errorf("dead letters are %q, reported as %d finished and %d moved; want %q", got, finished, moved, want)
	}
}

func TestChangeBeforeTheFirstClaim(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(0, 1)
	seg := m.Open[0]
	m.Subscriptions["sub"].Paused = true
	f.Add(seg, false, consumetest.Message{Body: "truncated"}, consumetest.Message{Body: "expired", TTL: time.Second})
	f.Add(seg, true, consumetest.Numbered(10_000)...)
	f.Add(seg, true, consumetest.Numbered(100)...)
	f.Truncate(seg, 1)
	f.Advance(time.Minute)
	f.WantChange(consumetest.ByID(backlog.ActionDeadLetter, seg, 0, 1, 2, 10_050), 1, "already finished", "expired", "too far ahead")
	f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 4), 1)
	f.WantValidCursors(m)
	m.Subscriptions["sub"].Paused = false
	consumetest.WantOffsets(t, "after the resume", f.Claim("a", 3), 3, 5, 6)
}

func TestUnreadableMessageInAChain(t *testing.T) {
	for _, action := range []backlog.PendingAction{backlog.ActionSkip, backlog.ActionDeadLetter} {
		f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 10 }})
		f.CreateTopic("dead", 1, nil)
		m, seg := f.CreateOrdered(func(s *record.Subscription) { s.DeadLetterTopic = "dead" })
		f.AddKeys(seg, true, "a0")
		f.AddKeys(seg, false, "a1 b0")
		f.Release("a", f.WantClaim("first", 1, "a0"), consumetest.FailFor(time.Hour, "boom"))
		f.Ack("a", f.WantClaim("other key", 1, "b0"))
		f.WantClaim("blocked", 1, "")
		if f.CountLeaves(m, seg) == 0 {
			t.Fatal("the key has no chain")
		}
		f.DeleteFirstObject(seg)
		f.Restart()
		wantPending(f, "", "0::waiting:1")
		f.WantChange(consumetest.ByID(action, seg, 0), 1)
		f.WantClaim("the key's next message", 10, "a1")
	}
}

func TestChangePendingErrors(t *testing.T) {
	f, seg, _ := newStuckKeys(t)
	for name, req := range map[string]backlog.PendingChange{
		"unknown action":   forAll("purge"),
		"no selection":     {Action: backlog.ActionSkip},
		"both selections":  {Action: backlog.ActionSkip, All: true, IDs: consumetest.MessageIDs(seg, 0)},
		"too many IDs":     consumetest.ByID(backlog.ActionSkip, seg, consumetest.Span(0, backlog.MaxPendingIDs+1)...),
		"ready":            {Action: backlog.ActionSkip, All: true, State: backlog.PendingReady},
		"release waiting":  {Action: backlog.ActionRelease, All: true, State: backlog.PendingWaiting},
		"retry in flight":  {Action: backlog.ActionRetry, All: true, State: backlog.PendingInFlight},
		"long reason":      {Action: backlog.ActionDeadLetter, All: true, Reason: strings.Repeat("x", record.MaxReasonBytes+1)},
		"malformed cursor": {Action: backlog.ActionSkip, All: true, Cursor: "x,1,\x00,2"},
		"cursor with IDs":  {Action: backlog.ActionSkip, IDs: consumetest.MessageIDs(seg, 0), Cursor: "x,1,,2"},
	} {
		if _, err := f.TryChange(req); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: got %v, want Invalid", name, err)
		}
	}
	wantUnusable := func(kind queue.Kind, message string) {
		t.Helper()
		if _, err := f.TryChange(forAll(backlog.ActionDeadLetter)); !queue.Is(err, kind) || !strings.Contains(err.Error(), message) {
			t.Errorf("got %v, want %v with %q", err, kind, message)
		}
	}
	f.Registry.Maps["dead"].Topic.State = record.TopicSealed
	wantUnusable(queue.KindConflict, "dead-letter topic is sealed")
	f.Registry.Drop("dead")
	wantUnusable(queue.KindConflict, "dead-letter topic does not exist")
	f.Registry.Maps["a"].Subscriptions["sub"].DeadLetterTopic = ""
	wantUnusable(queue.KindInvalid, "no dead-letter topic")
	wantPending(f, "", "0:a:waiting:1 2:b:in_flight:1")
}

func TestChangePendingWakesALongPoll(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		seg := f.CreateTopic("a", 1, nil).Open[0]
		f.Add(seg, false, consumetest.Numbered(1)...)
		f.Release("a", f.Claim("a", 1), consumetest.FailFor(time.Hour, ""))
		var got []consumetest.Received
		go func() { got, _ = f.LongPoll("a") }()
		synctest.Wait()
		f.WantChange(forAll(backlog.ActionRetry), 1)
		synctest.Wait()
		consumetest.WantOffsets(t, "the long poll", got, 0)
	})
}

// Pages end within claims, leaves and chains, and at the limits of a request.
func TestPendingAcrossSegmentsAndLeaves_Slow(t *testing.T) {
	const perSegment, keys = 600, 300
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		f := consumetest.New(t, consumetest.Options{})
		f.CreateTopic("dead", 1, nil)
		m := f.CreateTopic("a", 70, func(_ *record.Topic, s *record.Subscription) { s.Ordering, s.DeadLetterTopic = ordering, "dead" })
		used := []*record.Segment{m.Open[0], m.Open[69]}
		for _, seg := range used {
			var list strings.Builder
			for i := range perSegment {
				fmt.Fprintf(&list, "%dk%d ", i%keys, i)
			}
			f.AddKeys(seg, true, list.String())
		}
		held := append(f.Claim("a", perSegment), f.Claim("a", perSegment)...)
		for i := 0; i < len(held); i += 2 {
			f.Release("a", held[i:i+1], consumetest.FailFor(time.Hour, "boom"))
		}
		f.WantClaim("nothing is due", 1, "")
		for _, seg := range used {
			if n := f.CountLeaves(m, seg); n < 5 {
				t.Fatalf("ordering %q: a cursor has only %d leaves", ordering, n)
			}
		}

		seen := make(map[queue.MessageID]bool)
		listed := f.ListPending("", 97)
		for i, msg := range listed {
			seen[msg.ID] = true
			if string(msg.Key) != fmt.Sprintf("%dk", msg.ID.Offset%keys) {
				t.Fatalf("ordering %q: message %v has the key %q", ordering, msg.ID, msg.Key)
			}
			if ordering == record.OrderingNone && int(msg.ID.Offset) != i%perSegment {
				t.Fatalf("message %d of the list is %v, want offset order", i, msg.ID)
			}
		}
		if len(listed) != len(held) || len(seen) != len(held) {
			t.Fatalf("ordering %q: listed %d messages, %d distinct, want %d", ordering, len(listed), len(seen), len(held))
		}

		f.WantChange(consumetest.ByID(backlog.ActionDeadLetter, used[0], consumetest.Span(0, 100)...), 100)
		f.WantChange(forAll(backlog.ActionRelease), perSegment-50)
		f.WantChange(forAll(backlog.ActionRetry), perSegment-50)
		for _, seg := range used {
			f.Must(f.CheckCursor(m, seg))
		}
		// The clock stands still, so every message that is left must be claimable now.
		left := 0
		for got := f.Claim("a", 1000); len(got) > 0; got = f.Claim("a", 1000) {
			left += len(got)
			f.WantChange(backlog.PendingChange{Action: backlog.ActionSkip, All: true, State: backlog.PendingInFlight}, len(got))
		}
		if dead := len(f.DeadLetters()); left != len(held)-100 || dead != 100 {
			t.Errorf("ordering %q: %d messages were left and %d dead, want %d and 100", ordering, left, dead, len(held)-100)
		}
	}
}

// A consumer claims more messages between any two pages.
func TestAllEndsWhileConsumersClaim(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(0, 1)
	f.Add(m.Open[0], true, consumetest.Numbered(5000)...)
	f.Claim("a", 1000)
	f.Claim("a", 200)
	req := backlog.PendingChange{Topic: "a", Subscription: "sub", Action: backlog.ActionDeadLetter, All: true}
	for _, want := range []uint64{1000, 200} {
		res, err := f.Backlog().ChangePending(t.Context(), req)
		req.Cursor = res.Next
		if err != nil || res.Changed != want || (res.Next == "") != (want == 200) {
			t.Fatalf("got %+v and error %v, want %d changed", res, err, want)
		}
		f.Claim("a", 1000)
	}
}

// 10,000 messages in flight take more leaves than one page may read, and more claims than one request may change.
func TestPendingPagesAreBounded_Slow(t *testing.T) {
	const total, perClaim = 10_000, 8
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 10 }})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 2 * total })
	for range total / 100 {
		f.Add(m.Open[0], false, consumetest.Numbered(100)...)
	}
	for range total / perClaim {
		f.Claim("a", perClaim)
	}
	f.WantOps("a page without a match", "get cursor 1, query cursor 5", func() {
		page, err := f.Backlog().ListPending(t.Context(), backlog.PendingQuery{Topic: "a", Subscription: "sub", State: backlog.PendingWaiting})
		if err != nil || len(page.Messages) > 0 || page.Next == "" {
			t.Errorf("got %+v and error %v, want an empty page that is not the last", page, err)
		}
	})
	if n := len(f.ListPending("", queue.MaxPageSize)); n != total {
		t.Errorf("listed %d messages, want %d", n, total)
	}
	res, err := f.Backlog().ChangePending(t.Context(), backlog.PendingChange{Topic: "a", Subscription: "sub", Action: backlog.ActionSkip, All: true})
	if err != nil || res.Changed != 250*perClaim {
		t.Fatalf("got %+v and error %v, want 250 claims changed", res, err)
	}
	f.WantChange(backlog.PendingChange{Action: backlog.ActionSkip, All: true, Cursor: res.Next}, total-250*perClaim)
	if n := f.CountLeaves(m, m.Open[0]); n != 0 {
		t.Errorf("%d leaves are left", n)
	}
}

func TestPendingInLeavesFromBeforeKeysWereTracked(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 10 }})
	var sub *record.Subscription
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { sub = s })
	f.AddKeys(m.Open[0], false, "a0 b0 c0")
	for range 3 {
		f.Claim("a", 1)
	}
	if f.CountLeaves(m, m.Open[0]) == 0 {
		t.Fatal("the cursor has no leaves")
	}
	m.Subscriptions[sub.Name].ChainsFrom = record.ChainsFromCreation + 1
	wantPending(f, "", "2:c:in_flight:1 0:a:in_flight:1 1:b:in_flight:1")
	f.WantChange(forAll(backlog.ActionSkip), 3)
}
