package notify_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestPeers(t *testing.T) {
	const none = notify.Kind(0)
	var peers notify.Peers
	for _, step := range []struct {
		what      string
		second    int64
		heartbeat bool
		listeners int
		want      notify.Kind
	}{
		{"alone", 0, false, 0, notify.KindReliable},
		{"still alone", 1, false, 0, none},
		{"a process joins", 2, true, 1, notify.KindReliable},
		{"it is alive", 4, true, 1, none},
		{"it is late", 7, false, 1, none},
		{"it hangs", 8, false, 1, notify.KindUnreliable},
		{"it still hangs", 9, false, 1, none},
		{"it continues", 10, true, 1, notify.KindReliable},
		{"it dies, and its last commit may still arrive", 11, false, 0, none},
		{"it has been silent", 14, false, 0, notify.KindReliable},
		{"alone again", 15, false, 0, none},
	} {
		now := time.Unix(step.second, 0)
		peers.HeardSelf(now)
		if step.heartbeat {
			peers.Heard("other", now)
		}
		if h, ok := peers.Check(step.listeners, now); ok != (step.want != none) || ok && h.Kind != step.want {
			t.Errorf("%s: got %q, %v, want %q", step.what, h.Kind, ok, step.want)
		}
	}
}

func TestPeersAreReliableOnlyWhileOwnHeartbeatsArrive(t *testing.T) {
	var peers notify.Peers
	for second, want := range []bool{false, true, true, true, true, false, false, true} {
		now := time.Unix(int64(second), 0)
		if second == 1 || second == 7 {
			peers.HeardSelf(now)
		}
		before := peers.Reliable()
		if h, ok := peers.Check(0, now); (h.Kind == notify.KindReliable) != want || ok != (want != before) {
			t.Errorf("second %d: got %q, %v, want reliable to be %v", second, h.Kind, ok, want)
		}
	}
}

type topicWithoutSegments queue.TopicID

func (t topicWithoutSegments) ID() queue.TopicID { return queue.TopicID(t) }

func (topicWithoutSegments) HasSegment(queue.SegmentID) bool { return false }

func TestWatchIsUnreliableAfterAChangeDuringTheLookup(t *testing.T) {
	hub := notify.NewHub()
	hub.SetReliable(true)
	for name, c := range map[string]struct {
		during func()
		want   bool
	}{
		"messages": {func() { hub.Signal("t") }, true},
		"settings": {func() { hub.SignalChange("t") }, false},
		"gap":      {hub.SignalAllLocal, false},
	} {
		changes := hub.Changes()
		c.during()
		_, stop, reliable := hub.Watch(topicWithoutSegments("t"), changes)
		stop()
		if reliable != c.want {
			t.Errorf("%s: reliable is %v, want %v", name, reliable, c.want)
		}
	}
}

func TestRepeaterCoalescesHintsAndEnds(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		announced := make(chan notify.Hint, 100)
		r := notify.NewRepeater(func(h notify.Hint) { announced <- h }, nil)
		for _, want := range []int{6, 12} {
			r.Add(notify.Hint{Kind: notify.KindSegment, Subject: "s"})
			r.Add(notify.Hint{Kind: notify.KindSegment, Subject: "s"})
			time.Sleep(time.Minute)
			if len(announced) != want {
				t.Errorf("got %d repetitions, want %d", len(announced), want)
			}
		}
	})
}
