package scale_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// beforeHeads does something before the n-th read of heads, or refuses it if there is nothing to do.
type beforeHeads struct {
	meta.Store
	n  int
	do func()
}

func (s *beforeHeads) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if s.n--; s.n == 0 {
		if s.do == nil {
			return nil, &queue.Error{Op: "test", Kind: queue.KindThrottled}
		}
		s.do()
	}
	return s.Store.GetAll(ctx, keys)
}

// TestSecondLookRefused: a store that refuses the second look, too, does not keep the leader from what the first one asks for.
func TestSecondLookRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		looks := &beforeHeads{}
		r := newRig(t, func(s meta.Store) meta.Store { looks.Store = s; return looks })
		r.create("t", topics.Config{TargetMessages: 100})
		r.now = r.now.Add(time.Minute)
		r.send("t", produce.Idempotency{}, keys("k", 60*90)...)
		r.topics.RequestRebalance(t.Context(), r.load("t"), true)
		looks.n = 2
		r.runLeader()
		if n := len(r.load("t").Open); looks.n > 0 || n != 2 {
			t.Errorf("%d segments, want 2; reads left %d", n, looks.n)
		}
	})
}

// TestSteadyLoadIsNoFlood: where a segment takes what it has taken for long, a refusal makes two of it, not sixteen.
func TestSteadyLoadIsNoFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 90 // a second, of 100
		looks := &beforeHeads{}
		r := newRig(t, func(s meta.Store) meta.Store { looks.Store = s; return looks })
		r.create("t", topics.Config{TargetMessages: 100})
		r.topics.RequestRebalance(t.Context(), r.load("t"), false)
		for range 10 {
			r.send("t", produce.Idempotency{}, keys("k", 60*rate)...)
			r.now = r.now.Add(time.Minute)
			r.runLeader()
		}
		r.send("t", produce.Idempotency{}, keys("k", 60*rate)...)
		r.now = r.now.Add(time.Minute)
		r.topics.RequestRebalance(t.Context(), r.load("t"), true)
		looks.n, looks.do = 2, func() { r.send("t", produce.Idempotency{}, keys("k", rate)...) }
		r.runLeader()
		if n := len(r.load("t").Open); n != 2 {
			t.Errorf("%d segments, want 2", n)
		}
	})
}

// TestFloodShowsAtOnce: a flood that began seconds ago on a topic that was quiet for long is answered by as many
// segments as its rate of now asks for, whether the topic is watched already or not. Where nothing is refused there is
// no second look.
func TestFloodShowsAtOnce(t *testing.T) {
	for _, tc := range []struct {
		name             string
		watched, pressed bool
		segments         int
	}{
		{"not watched before", false, true, 16},
		{"watched for a while", true, true, 16},
		{"nothing is refused", false, false, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				looks := &beforeHeads{}
				r := newRig(t, func(s meta.Store) meta.Store { looks.Store = s; return looks })
				r.create("t", topics.Config{TargetMessages: 100})
				if tc.watched {
					r.topics.RequestRebalance(t.Context(), r.load("t"), false)
					r.runLeader()
				}
				r.now = r.now.Add(time.Minute)
				r.send("t", produce.Idempotency{}, keys("k", 300)...)
				r.topics.RequestRebalance(t.Context(), r.load("t"), tc.pressed)
				// The second look is a second after the first, and finds 400 messages more.
				looks.n, looks.do = 2, func() { r.send("t", produce.Idempotency{}, keys("k", 400)...) }
				rep := r.runLeader()
				if n := len(r.load("t").Open); n != tc.segments || rep.Watched != 1 {
					t.Errorf("%d segments, want %d: %+v", n, tc.segments, rep)
				}
				if second := looks.n <= 0; second != tc.pressed {
					t.Errorf("a second look: %v, want %v", second, tc.pressed)
				}
				events, _, err := r.scale.Events(t.Context(), "t", "", 1)
				if err != nil || len(events) != min(tc.segments-1, 1) {
					t.Fatalf("%d events, %v", len(events), err)
				}
				for _, e := range events {
					if !strings.Contains(e.Reason, "the rate is 4.0 times the target") {
						t.Errorf("the reason is %q", e.Reason)
					}
				}
			})
		})
	}
}
