package consume_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestBacklog follows the messages of one place, and what each look costs.
func TestBacklog(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, nil)
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	began := e.clock()
	check := func(what string, settled queue.Offset, want consume.Backlog, ops string) {
		t.Helper()
		spent := e.spent(func() {
			got, err := e.svc.Backlog(t.Context(), m, sub, seg, settled)
			if err != nil || got != want {
				t.Errorf("%s: %+v, %v, want %+v", what, got, err, want)
			}
		})
		wantOps(t, what, spent, ops)
	}
	check("empty", 0, consume.Backlog{Settled: true}, "get head 1")
	e.add(seg, false, numbered(4)...)
	check("no cursor yet", 0, consume.Backlog{Oldest: began, End: 4}, "get 1, get head 1")
	e.pass(5 * time.Second)
	e.add(seg, false, numbered(4)...)
	first := e.claim("a", 4)
	check("the first in flight", 0, consume.Backlog{Oldest: began.Add(5 * time.Second), End: 8}, "get cursor 1, get head 1")
	second := e.claim("a", 4)
	check("all in flight", 0, consume.Backlog{End: 8}, "get cursor 1, get head 1")
	e.release("a", first[:1], consume.ReleaseOptions{Delay: 10 * time.Second, HasDelay: true})
	check("one released for later", 0, consume.Backlog{End: 8}, "get cursor 1, get head 1")
	e.pass(10 * time.Second)
	check("its time has come", 0, consume.Backlog{Oldest: began, End: 8}, "get cursor 1, get head 1")
	e.ack("a", first[1:])
	e.ack("a", second)
	e.ack("a", e.claim("a", 1))
	check("done", 0, consume.Backlog{End: 8, Settled: true}, "get cursor 1, get head 1")
	check("as it was", 8, consume.Backlog{End: 8, Settled: true}, "get head 1")
	at := e.clock()
	e.add(seg, false, numbered(1)...)
	check("more than it was", 8, consume.Backlog{Oldest: at, End: 9}, "get cursor 1, get head 1")
}

// TestBacklogExpired: expired messages wait for nobody; those before one that does not expire do not hide it.
func TestBacklogExpired(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, nil)
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	look := func() consume.Backlog {
		t.Helper()
		got, err := e.svc.Backlog(t.Context(), m, sub, seg, 0)
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	for range 50 { // some of them in a page
		e.add(seg, false, rec{body: "x", ttl: time.Second})
	}
	if got := look(); got.Oldest != e.clock() {
		t.Errorf("before: %+v", got)
	}
	e.pass(2 * time.Second)
	if got := look(); got.Oldest != 0 || got.Settled {
		t.Errorf("all expired: %+v", got)
	}
	e.add(seg, false, rec{body: "stays"})
	if got := look(); got.Oldest != e.clock() {
		t.Errorf("one that stays: %+v, now %d", got, e.clock())
	}
}

// TestBacklogBeforeExpired: a newer message that has expired does not hide one that waits.
func TestBacklogBeforeExpired(t *testing.T) {
	e := newEnv(t, options{})
	m, began := e.topic("a", 1, nil), e.clock()
	e.add(m.Open[0], false, rec{body: "stays"})
	e.add(m.Open[0], false, rec{body: "x", ttl: time.Second})
	e.pass(time.Hour)
	if got, err := e.svc.Backlog(t.Context(), m, m.Subscriptions["sub"], m.Open[0], 0); err != nil || got.Oldest != began {
		t.Errorf("%+v, %v", got, err)
	}
}

// TestStatusCost: millions of messages take a bounded number of reads, and the answer says when that was too few.
func TestStatusCost(t *testing.T) {
	e := newEnv(t, options{})
	seg := e.topic("a", 1, nil).Open[0]
	var sent uint64
	for _, bound := range []bool{false, true} {
		for range 8000 {
			e.addRef(seg, record.Ref{Kind: record.RefBatch, ID: record.RefID(e.ids.Nonce()), Object: "unread", Len: 9000, Prefix: 100, Count: 1000, Created: e.clock()})
			sent += 1000
		}
		e.fresh()
		spent := e.spent(func() {
			if st, err := e.svc.Status(t.Context(), "a", "sub"); err != nil || st.Ready != sent || st.UpperBound != bound || !st.HasOldest {
				t.Errorf("%d messages: %+v, %v", sent, st, err)
			}
		})
		if calls := spent.Total().Ops; calls > 3+consume.StatusReads {
			t.Errorf("%d messages: %d store calls", sent, calls)
		}
	}
}
