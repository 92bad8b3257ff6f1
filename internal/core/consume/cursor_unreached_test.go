package consume_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

func TestSkipFarAheadCreatesNoChains(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, strings.Repeat("a0 b0 c0 ", 500))
	f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 1499), 1)
	f.Ack("a", f.WantClaim("after the skip", 3, "a0 b0 c0"))
	if n := f.CountLeaves(m, seg); n != 0 {
		t.Errorf("got %d leaves, want none", n)
	}
}

// More unreached messages are blocked than one scan skips. They move to a chain, and the key's later ones wait for them.
func TestClaimGetsPastBlockedUnreachedMessages(t *testing.T) {
	for _, fair := range []bool{false, true} {
		f := consumetest.New(t, consumetest.Options{})
		m, seg := f.CreateOrdered(func(s *record.Subscription) { s.Fair = fair })
		f.AddKeys(seg, true, "a0 a1")
		held := f.WantClaim("first", 1, "a0")
		for range 11 {
			f.AddKeys(seg, true, strings.Repeat("a2 ", 1000))
		}
		f.AddKeys(seg, true, "b0 a3 c0")
		f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 9000), 1)
		f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 11_004), 1)
		f.WantClaim("behind the blocked key", 10, "b0")
		f.Ack("a", held)
		f.WantClaim("the blocked key", 1, "a1")
		f.Must(f.CheckCursor(m, seg))
	}
}

// A split moves the part of a key that claims have reached, and leaves its unreached messages in the first record.
func TestUnreachedMessagesWaitForTheirChain(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 }})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, "a0 a1 b0 a2 c0 a3 d0")
	f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 6), 1)
	held := f.WantClaim("first", 1, "a0")
	f.Ack("a", f.WantClaim("second", 1, "b0"))
	f.Ack("a", f.WantClaim("third", 1, "c0"))
	if f.CountLeaves(m, seg) == 0 {
		t.Fatal("the cursor was not split")
	}
	for _, want := range []string{"a1", "a2", "a3"} {
		f.WantClaim("while the key is in flight", 1, "")
		f.Ack("a", held)
		held = f.WantClaim("the key's next message", 1, want)
		f.Must(f.CheckCursor(m, seg))
	}
}

func TestSuccessorOpensEarlyOnceUnreachedMessagesArePassed(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, seg := f.CreateOrdered(func(s *record.Subscription) { s.Fair = true })
	f.AddKeys(seg, true, "a0 a1 a2")
	f.WantClaim("first", 1, "a0")
	f.AddKeys(seg, true, "b0")
	f.WantChange(consumetest.ByID(backlog.ActionSkip, seg, 3), 1)
	f.Send(publish(f, splitSegment(f, m, seg)), "a3 c0")
	f.WantClaim("a key that the sealed segment lacks", 10, "c0")
}
