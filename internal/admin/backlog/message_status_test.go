package backlog_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// wantStates checks the states, or the error codes, of a segment's first messages.
func wantStates(f *consumetest.Fixture, seg *record.Segment, want string) {
	f.T.Helper()
	for off, state := range strings.Fields(want) {
		m, err := f.MessageStatus("a", queue.MessageID{Segment: seg.ID, Offset: queue.Offset(off)})
		got := string(m.State)
		if err != nil {
			got = string(queue.CodeOf(err))
		}
		if got != state {
			f.T.Errorf("message %d is %s, want %s", off, got, state)
		}
	}
}

func TestMessageStatusFollowsTheCursor(t *testing.T) {
	f, seg, held := newStuckKeys(t)
	f.Restart()
	f.WantOps("status", "get cursor 1, get head 1, get object 1", func() { wantStates(f, seg, "waiting") })
	wantStates(f, seg, "waiting ready in_flight ready ready message_not_found")
	f.Ack("a", held)
	f.WantClaim("next key", 1, "c0")
	f.Advance(time.Minute)
	f.Truncate(seg, 1)
	wantStates(f, seg, "not_stored ready finished waiting ready")
	wantStates(f, &record.Segment{ID: f.IDs.Segment()}, "not_stored")
}

func TestMessageStatusOfAnExpiredMessageIsNotFinished(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	seg := f.CreateTopic("a", 1, nil).Segments[0]
	f.Add(seg, false, consumetest.Message{TTL: time.Second}, consumetest.Message{})
	wantStates(f, seg, "ready ready")
	f.Advance(time.Minute)
	f.Ack("a", f.Claim("a", 2))
	wantStates(f, seg, "not_stored finished")
}

func TestMessageStatusInALeaf(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 10 }})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, "a0")
	f.AddKeys(seg, false, "a1 b0")
	f.Release("a", f.WantClaim("first", 1, "a0"), consumetest.FailFor(time.Hour, "boom"))
	f.Ack("a", f.WantClaim("other key", 1, "b0"))
	f.WantClaim("blocked", 1, "")
	if f.CountLeaves(m, seg) == 0 {
		t.Fatal("the key has no chain")
	}
	wantStates(f, seg, "waiting ready finished")
	f.DeleteFirstObject(seg)
	f.Restart()
	wantStates(f, seg, "corrupt ready finished")
}
