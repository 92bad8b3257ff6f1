package backlog_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestStatusCountsMessagesByState(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	check := func(what string, want backlog.Status) {
		t.Helper()
		got, err := f.Backlog().Status(t.Context(), "a", "sub")
		if err != nil {
			t.Fatal(err)
		}
		if len(got.Segments) != 2 {
			t.Fatalf("got %d segments, want 2", len(got.Segments))
		}
		if want.Segments == nil {
			got.Segments = nil
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %+v, want %+v", what, got, want)
		}
	}
	check("empty", backlog.Status{})
	f.Add(m.Open[0], false, consumetest.Numbered(10)...)
	f.Advance(5 * time.Second)
	check("unclaimed", backlog.Status{Ready: 10, OldestAge: 5 * time.Second, HasOldest: true})
	got := f.Claim("a", 6)
	check("claimed", backlog.Status{Ready: 4, InFlight: 6, OldestAge: 5 * time.Second, HasOldest: true})
	f.Release("a", got[:2], consume.ReleaseOptions{HasDelay: true, Delay: time.Minute})
	f.Ack("a", got[2:3])
	check("released", backlog.Status{Ready: 4, InFlight: 3, Delayed: 2, OldestAge: 5 * time.Second, HasOldest: true})
	f.Advance(30 * time.Second)
	check("expired", backlog.Status{Ready: 7, Delayed: 2, OldestAge: 35 * time.Second, HasOldest: true})
	f.Advance(30 * time.Second)
	check("delay is over", backlog.Status{Ready: 9, OldestAge: 65 * time.Second, HasOldest: true})
	_, err := f.Backlog().Status(t.Context(), "a", "x")
	teststore.WantCode(t, err, queue.CodeSubscriptionNotFound)
}

func TestBacklogFollowsMessagesAndItsCost(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	began := f.Millis()
	check := func(what string, settled queue.Offset, want backlog.Backlog, ops string) {
		t.Helper()
		cost := f.Count(func() {
			got, err := f.Backlog().Backlog(t.Context(), m, sub, seg, settled)
			if claimed := what != "no cursor yet" && !want.Settled; claimed != (got.LastClaim != 0) {
				t.Errorf("%s: LastClaim = %d", what, got.LastClaim)
			}
			got.LastClaim = 0
			if err != nil || got != want {
				t.Errorf("%s: got %+v, %v; want %+v", what, got, err, want)
			}
		})
		teststore.WantOps(t, what, cost, ops)
	}
	check("empty", 0, backlog.Backlog{Settled: true}, "get head 1")
	f.Add(seg, false, consumetest.Numbered(4)...)
	check("no cursor yet", 0, backlog.Backlog{Oldest: began, End: 4}, "get 1, get head 1")
	f.Advance(5 * time.Second)
	f.Add(seg, false, consumetest.Numbered(4)...)
	first := f.Claim("a", 4)
	check("the first in flight", 0, backlog.Backlog{Oldest: began.Add(5 * time.Second), End: 8}, "get cursor 1, get head 1")
	second := f.Claim("a", 4)
	check("all in flight", 0, backlog.Backlog{End: 8}, "get cursor 1, get head 1")
	f.Release("a", first[:1], consume.ReleaseOptions{Delay: 10 * time.Second, HasDelay: true})
	check("one released for later", 0, backlog.Backlog{End: 8}, "get cursor 1, get head 1")
	f.Advance(10 * time.Second)
	check("its delay has passed", 0, backlog.Backlog{Oldest: began, End: 8}, "get cursor 1, get head 1")
	f.Ack("a", first[1:])
	f.Ack("a", second)
	f.Ack("a", f.Claim("a", 1))
	check("done", 0, backlog.Backlog{End: 8, Settled: true}, "get cursor 1, get head 1")
	check("unchanged since it was settled", 8, backlog.Backlog{End: 8, Settled: true}, "get head 1")
	at := f.Millis()
	f.Add(seg, false, consumetest.Numbered(1)...)
	check("grown since it was settled", 8, backlog.Backlog{Oldest: at, End: 9}, "get cursor 1, get head 1")
}

// Expired messages are not a backlog, and do not hide a later message that is.
func TestBacklogIgnoresExpiredMessages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	read := func() backlog.Backlog {
		t.Helper()
		got, err := f.Backlog().Backlog(t.Context(), m, sub, seg, 0)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	for range 50 { // some of them in a page
		f.Add(seg, false, consumetest.Message{Body: "x", TTL: time.Second})
	}
	if got := read(); got.Oldest != f.Millis() {
		t.Errorf("before expiry: got %+v, want Oldest %d", got, f.Millis())
	}
	f.Advance(2 * time.Second)
	if got := read(); got.Oldest != 0 || got.Settled {
		t.Errorf("all expired: got %+v, want no Oldest and not Settled", got)
	}
	f.Add(seg, false, consumetest.Message{Body: "stays"})
	if got := read(); got.Oldest != f.Millis() {
		t.Errorf("with an unexpired message: got %+v, want Oldest %d", got, f.Millis())
	}
}

func TestBacklogFindsAMessageBeforeAnExpiredOne(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, began := f.CreateTopic("a", 1, nil), f.Millis()
	f.Add(m.Open[0], false, consumetest.Message{Body: "stays"})
	f.Add(m.Open[0], false, consumetest.Message{Body: "x", TTL: time.Second})
	f.Advance(time.Hour)
	if got, err := f.Backlog().Backlog(t.Context(), m, m.Subscriptions["sub"], m.Open[0], 0); err != nil || got.Oldest != began {
		t.Errorf("got %+v, %v; want Oldest %d", got, err, began)
	}
}

// Counting millions of messages takes a bounded number of reads, and the result says when those were too few.
func TestStatusReadsAreBounded_Slow(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	seg := f.CreateTopic("a", 1, nil).Open[0]
	var sent uint64
	for _, bound := range []bool{false, true} {
		for range 8000 {
			f.AddRef(seg, record.Ref{
				Kind: record.RefBatch, ID: record.RefID(f.IDs.Nonce()), Object: "unread", Len: 9000, Prefix: 100, Count: 1000, Created: f.Millis(),
			})
			sent += 1000
		}
		f.Restart()
		cost := f.Count(func() {
			if st, err := f.Backlog().Status(t.Context(), "a", "sub"); err != nil || st.Ready != sent || st.UpperBound != bound || !st.HasOldest {
				t.Errorf("got %+v, %v; want %d ready, UpperBound %v and an oldest message", st, err, sent, bound)
			}
		})
		if calls := cost.Total().Ops; calls > 3+backlog.StatusReads {
			t.Errorf("%d messages: got %d store calls, want at most %d", sent, calls, 3+backlog.StatusReads)
		}
	}
}
