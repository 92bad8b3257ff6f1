package consume_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func wantDeadLetter(t *testing.T, got consumetest.Received, body string, headers map[string]string) {
	t.Helper()
	if got.Body != body {
		t.Errorf("body is %q, want %q", got.Body, body)
	}
	for name, want := range headers {
		if got.Headers[name] != want {
			t.Errorf("header %s is %q, want %q", name, got.Headers[name], want)
		}
	}
}

func TestDeadLetterAfterExpiry(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(2, 2)
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Numbered(3)...)
	first := f.Claim("a", 3)
	f.Ack("a", []consumetest.Received{first[0], first[2]})
	f.Advance(30 * time.Second)
	consumetest.WantOffsets(t, "second delivery", f.Claim("a", 10), 1)
	f.Advance(30 * time.Second)
	s := f.Count(func() { consumetest.WantOffsets(t, "after the last delivery", f.Claim("a", 10)) })
	teststore.WantOps(t, "claim that moves a dead letter", s, "append 1, get cursor 1, get head 1, put hold 1, take 1, transact 1, trim 1")
	got := f.Claim("dead", 10)
	if len(got) != 1 {
		t.Fatalf("dead letters = %v, want 1", got)
	}
	wantDeadLetter(t, got[0], "m1", map[string]string{
		queue.HeaderDeadReason: move.ReasonMaxDeliveries, queue.HeaderDeadSourceTopic: "a",
		queue.HeaderDeadSourceID:     queue.MessageID{Segment: seg.ID, Offset: 1}.String(),
		queue.HeaderDeadSubscription: "sub", queue.HeaderDeadAttempts: "2",
	})
	if cur := f.Cursor(m, seg); cur.Committed != 3 {
		t.Errorf("cursor = %+v, want Committed = 3", cur)
	}
	if got[0].Attempt != 1 {
		t.Errorf("the dead letter's attempt = %d, want 1", got[0].Attempt)
	}
}

func TestDeadLetterAtRelease(t *testing.T) {
	for _, tc := range []struct {
		name   string
		max    int
		how    consume.ReleaseOptions
		dead   bool
		reason string
	}{
		{
			name:   "last delivery fails",
			max:    1,
			how:    consume.ReleaseOptions{Reason: "no such customer"},
			dead:   true,
			reason: "no such customer",
		},
		{
			name:   "last delivery fails without a reason",
			max:    1,
			how:    consume.ReleaseOptions{},
			dead:   true,
			reason: move.ReasonMaxDeliveries,
		},
		{name: "last delivery does not count", max: 1, how: consume.ReleaseOptions{Uncounted: true}, dead: false},
		{name: "not the last", max: 2, how: consume.ReleaseOptions{}, dead: false},
		{
			name:   "at once",
			max:    9,
			how:    consume.ReleaseOptions{DeadLetter: true, Reason: "malformed"},
			dead:   true,
			reason: "malformed",
		},
		{
			name:   "at once without a reason",
			max:    9,
			how:    consume.ReleaseOptions{DeadLetter: true},
			dead:   true,
			reason: move.ReasonRejected,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, _ := f.CreateWithDeadLetters(tc.max, 1)
			f.Add(m.Open[0], false, consumetest.Numbered(3)...)
			got := f.Claim("a", 3)
			s := f.Count(func() { f.Release("a", got[1:2], tc.how) })
			letters := f.Claim("dead", 10)
			if !tc.dead {
				if len(letters) != 0 {
					t.Errorf("dead letters = %v, want none", letters)
				}
				consumetest.WantOffsets(t, "again", f.Claim("a", 10), 1)
				return
			}
			teststore.WantOps(t, "release", s, "append 1, get cursor 1, get head 1, put hold 1, settle 1, transact 1, trim 1")
			if len(letters) != 1 {
				t.Fatalf("dead letters = %v, want 1", letters)
			}
			wantDeadLetter(t, letters[0], "m1", map[string]string{queue.HeaderDeadReason: tc.reason})
			consumetest.WantOffsets(t, "again", f.Claim("a", 10))
			f.Ack("a", []consumetest.Received{got[0], got[2]})
			if cur := f.Cursor(m, m.Open[0]); cur.Committed != 3 {
				t.Errorf("cursor = %+v, want Committed = 3", cur)
			}
		})
	}
}

func TestDeadLetterWithoutATopicIsInvalid(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	_, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(f.Claim("a", 1)), consume.ReleaseOptions{DeadLetter: true})
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

func TestManyDeadLetters(t *testing.T) {
	const n = 200
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(9, 3)
	f.Add(m.Open[0], false, consumetest.Numbered(n)...)
	got := f.Claim("a", n)
	f.Release("a", got, consume.ReleaseOptions{DeadLetter: true})
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != n {
		t.Errorf("cursor = %+v, want Committed = %d", cur, n)
	}
	bodies := make(map[string]int)
	for _, l := range f.Claim("dead", 2*n) {
		bodies[l.Body]++
		if want := fmt.Sprintf("%s-%s", m.Open[0].ID, strings.TrimPrefix(l.Body, "m")); l.Headers[queue.HeaderDeadSourceID] != want {
			t.Errorf("source ID of %s = %s, want %s", l.Body, l.Headers[queue.HeaderDeadSourceID], want)
		}
	}
	if len(bodies) != n {
		t.Errorf("%d dead letters, want %d", len(bodies), n)
	}
}

func TestMessagesStayWhileTheDeadLetterTopicIsMissing(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, dead := f.CreateWithDeadLetters(1, 1)
	f.Registry.Drop("dead")
	f.Add(m.Open[0], false, consumetest.Numbered(4)...)
	got := f.Claim("a", 2)
	errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got[:1]), consume.ReleaseOptions{DeadLetter: true})
	if err != nil {
		t.Fatal(err)
	}
	teststore.WantCode(t, errs[0], queue.CodeTopicNotFound)
	f.Release("a", got[:1], consume.ReleaseOptions{}) // its deliveries are exhausted, but it stays
	f.Advance(30 * time.Second)
	consumetest.WantOffsets(t, "others", f.Claim("a", 10), 2, 3)
	teststore.WantOps(t, "poll while they are postponed", f.Count(func() { f.Claim("a", 10) }), "get cursor 1, get head 1")
	f.Registry.Maps["dead"] = dead
	f.Advance(2 * time.Minute)
	f.Claim("a", 10)
	letters := f.Claim("dead", 10)
	if len(letters) != 4 {
		t.Fatalf("dead letters after the topic is back = %v, want 4", letters)
	}
}

func TestMessagesStayIfTheDeadLetterTopicIsSealed(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, dead := f.CreateWithDeadLetters(1, 1)
	dead.Topic.State = record.TopicSealed
	dead.Open = nil
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	f.Claim("a", 1)
	f.Advance(30 * time.Second)
	consumetest.WantOffsets(t, "others", f.Claim("a", 10), 1)
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 0 || len(cur.Retries) != 1 {
		t.Errorf("cursor = %+v, want the message kept as a retry", cur)
	}
}

func TestDeadLetterFollowsASplit(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, dead := f.CreateWithDeadLetters(1, 1)
	if _, err := f.Bare.Apply(context.Background(), record.Seal{Segment: dead.Open[0].ID, Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	split := f.CreateTopic("split", 2, nil)
	after := *dead
	after.Segments, after.Open = append(slices.Clone(dead.Segments), split.Segments...), split.Open
	f.Registry.OnReload = func() { f.Registry.Maps["dead"] = &after }
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	f.Release("a", f.Claim("a", 1), consume.ReleaseOptions{})
	if got := f.Claim("dead", 10); len(got) != 1 {
		t.Errorf("dead letters = %v, want 1", got)
	}
}

// The dead-letter topic's map stays behind its store. The messages stay, and the caller gets an error.
func TestMessagesStayIfTheDeadLetterAppendKeepsFailing(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, dead := f.CreateWithDeadLetters(1, 1)
	if _, err := f.Bare.Apply(t.Context(), record.Seal{Segment: dead.Open[0].ID, Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	got := f.Claim("a", 1)
	errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got), consume.ReleaseOptions{DeadLetter: true})
	if err != nil || !queue.Is(errs[0], queue.KindThrottled) {
		t.Errorf("release returned %v, %v; want the receipt to be throttled", errs, err)
	}
	f.Advance(30 * time.Second)
	_, err = f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
	if !queue.Is(err, queue.KindThrottled) {
		t.Errorf("claim returned %v, want throttled", err)
	}
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 0 || len(cur.Claims) != 1 {
		t.Errorf("cursor = %+v, want Committed = 0, len(Claims) = 1", cur)
	}
}

func TestDeadLetterExpiry(t *testing.T) {
	for _, tc := range []struct {
		name   string
		ttl    time.Duration
		expiry time.Duration
	}{
		{name: "no default TTL", ttl: 0, expiry: 0},
		{name: "default TTL of the dead-letter topic", ttl: time.Hour, expiry: time.Hour},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, dead := f.CreateWithDeadLetters(1, 1)
			dead.Topic.Config.DefaultTTL = tc.ttl
			f.Add(m.Open[0], false, consumetest.Message{Body: "x", TTL: time.Minute}, consumetest.Message{Body: "y", TTL: 2 * time.Minute})
			f.Advance(10 * time.Second)
			f.Release("a", f.Claim("a", 2), consume.ReleaseOptions{})
			f.Advance(30 * time.Minute)
			got, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "dead"})
			if err != nil {
				t.Fatal(err)
			}
			if n := len(consumetest.Messages(t, got.Deliveries)); n != 2 {
				t.Fatalf("got %d dead letters after their own TTL, want 2", n)
			}
			ref := got.Deliveries[0].Ref
			if want := f.Millis().Add(tc.expiry - 30*time.Minute); tc.expiry != 0 && ref.MaxExpires != want || tc.expiry == 0 && ref.MaxExpires != 0 {
				t.Errorf("MaxExpires = %v, want %v after the move (0s means never)", ref.MaxExpires, tc.expiry)
			}
			if ref.Created >= ref.Visible {
				t.Errorf("Created = %v and Visible = %v, want Created to be earlier", ref.Created, ref.Visible)
			}
			f.Advance(31 * time.Minute)
			if n := len(f.Claim("dead", 10)); (n == 0) != (tc.expiry != 0) {
				t.Errorf("got %d dead letters after an hour, want none exactly if the topic has a default TTL", n)
			}
		})
	}
}

func TestExpiredMessagesAreNotDeadLettered(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(1, 1)
	f.Add(m.Open[0], false, consumetest.Message{Body: "x", TTL: 20 * time.Second}, consumetest.Message{Body: "y"})
	f.Claim("a", 2)
	f.Advance(30 * time.Second)
	f.Claim("a", 10)
	if got := f.Claim("dead", 10); len(got) != 1 || got[0].Body != "y" {
		t.Errorf("dead letters = %v, want only y", got)
	}
	if cur := f.Cursor(m, m.Open[0]); cur.Committed != 2 {
		t.Errorf("cursor = %+v, want Committed = 2", cur)
	}
}

// Both moves happen in the same millisecond.
func TestMessageCanBeDeadLetteredAgainAfterASeek(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(1, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(1)...)
	for range 2 {
		f.Release("a", f.Claim("a", 1), consume.ReleaseOptions{})
		m.Subscriptions["sub"].ID = f.IDs.Subscription()
	}
	if got := f.Claim("dead", 10); len(got) != 2 {
		t.Errorf("dead letters = %v, want 2", got)
	}
}

func TestDeadLettersOfPayloads(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(1, 1)
	f.AddPayload(m.Open[0], "a body of its own")
	f.Add(m.Open[0], true, consumetest.Bodies("x", "an object")...)
	f.Add(m.Open[0], false, consumetest.Bodies("inline")...)
	got := f.Claim("a", 10)
	f.Release("a", []consumetest.Received{got[0], got[2], got[3]}, consume.ReleaseOptions{})
	var have []string
	for _, l := range f.Claim("dead", 10) {
		have = append(have, l.Body)
		if l.Body == "a body of its own" && l.Headers["kind"] != "payload" {
			t.Errorf("headers = %v, want the message's own among them", l.Headers)
		}
	}
	slices.Sort(have)
	if !slices.Equal(have, []string{"a body of its own", "an object", "inline"}) {
		t.Errorf("dead letters = %q, want the three released bodies", have)
	}
}

func TestMoreDeadLettersThanOneClaimMoves(t *testing.T) {
	const n = 300
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateWithDeadLetters(1, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(n)...)
	f.Claim("a", n)
	f.Add(m.Open[0], false, consumetest.Numbered(5)...)
	f.Advance(30 * time.Second)
	consumetest.WantOffsets(t, "new messages meanwhile", f.Claim("a", 10), consumetest.Span(n, n+5)...)
	for range 5 {
		f.Claim("a", 10)
	}
	if got := f.Claim("dead", 2*n); len(got) != n {
		t.Errorf("%d dead letters, want %d", len(got), n)
	}
}

// A segment whose tail has filled up during an outage accepts dead letters again once it can be rolled, although
// nothing else writes to it.
func TestDeadLetteringRollsAFullTail(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put page", Fault: fault.FailBefore})
	f := consumetest.New(t, consumetest.Options{Plan: plan})
	m, _ := f.CreateWithDeadLetters(3, 1)
	const n = 2 * queue.MaxTailRefs
	f.Add(m.Open[0], false, consumetest.Numbered(n)...)
	left := f.Claim("a", n)
	reject := func() (failed error) {
		for len(left) > 0 && failed == nil {
			chunk := left[:min(20, len(left))]
			errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(chunk), consume.ReleaseOptions{DeadLetter: true})
			failed = errors.Join(append(errs, err)...)
			if failed == nil {
				left = left[len(chunk):]
			}
		}
		return failed
	}
	if err := reject(); !queue.Retryable(err) {
		t.Errorf("with a full tail: got %v, want a retryable error", err)
	}
	plan.Heal()
	if err := reject(); err != nil {
		t.Errorf("after the outage: %v", err)
	}
	if got := f.Claim("dead", n); len(got) != n {
		t.Errorf("got %d dead letters, want %d", len(got), n)
	}
}

func TestDeadLetterFromAChainUnblocksItsKeyAtOnce(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	f.Deps.MaxCursorBytes = 1
	f.Restart()
	f.CreateTopic("dead", 1, nil)
	m, seg := f.CreateOrdered(func(s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = 2, "dead" })
	f.AddKeys(seg, false, "a1")
	f.Release("a", f.WantClaim("first delivery", 1, "a1"), consume.ReleaseOptions{HasDelay: true})
	last := f.WantClaim("last delivery", 1, "a1")
	f.AddKeys(seg, false, "a2")
	f.WantClaim("while the key is in flight", 1, "")
	if f.CountLeaves(m, seg) == 0 {
		t.Fatal("the key has no chain")
	}
	f.Release("a", last, consume.ReleaseOptions{})
	f.WantClaim("after the dead letter", 1, "a2")
}

func TestAgedMessagesAreCountedInsteadOfDeadLettered(t *testing.T) {
	for name, c := range map[string]struct {
		storedAge time.Duration
		ttl       time.Duration
		dead      int
		unread    uint64
	}{
		"aged":                    {storedAge: time.Hour, dead: 1, unread: 2},
		"the age has been raised": {storedAge: 2 * time.Hour, dead: 3},
		"expired":                 {storedAge: time.Hour, ttl: 31 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			eachFailure(t, func(t *testing.T, plan *fault.Plan) {
				f, msg := newCursorFixture(t), consumetest.Message{TTL: c.ttl}
				f.sub.MaxDeliveries, f.m.Topic.Config.Retention.Age = 1, time.Hour
				stored := *f.m.Topic
				stored.Config.Retention.Age = c.storedAge
				f.Put(&stored)
				f.Add(f.seg, true, msg, msg)
				f.Advance(30 * time.Minute)
				f.Add(f.seg, true, msg)
				wantCount(t, "the only delivery", f.Claim("a", 3), 3)
				f.Advance(45 * time.Minute)
				if _, err := f.process(plan).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"}); err != nil {
					f.wantDrained("")
				}
				wantCount(t, "dead letters", f.DeadLetters(), c.dead)
				var unread uint64
				if retained, _, err := meta.Fetch[*record.Retained](t.Context(), f.Bare, record.RetainedKey(f.m.ID())); err == nil {
					unread = retained.Unread["sub"]
				}
				if unread != c.unread || f.first().Committed != 3 {
					t.Errorf("%d messages count as unread, want %d; cursor = %+v", unread, c.unread, f.first())
				}
			})
		})
	}
}

func TestAckWinsARaceWithPostponedDeadLettering(t *testing.T) {
	f := layout{}.build(t)
	f.sub.MaxDeliveries = 1
	f.Registry.Drop("dead")
	f.Advance(time.Minute)
	s := consume.New(f.DepsOn(consumetest.RacedStore{Store: f.Bare, Before: func() { f.Ack("a", f.held) }}, f.Objects))
	claimed, err := s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
	if got := consumetest.InOrder(t, claimed.Deliveries); err != nil || got != "a1 b1 c1" || f.first().Committed != 4 {
		t.Errorf("claimed %q, %v; cursor = %+v; want only the new messages to be left", got, err, f.first())
	}
}
