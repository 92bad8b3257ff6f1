package consume_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestIdleWaitIsCheap(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.CreateTopic("a", 1, nil)
		var took time.Duration
		s := f.Count(func() { _, took = f.LongPoll("a") })
		if took != queue.MaxWait {
			t.Errorf("waited %v, want %v", took, queue.MaxWait)
		}
		// Polls at 0, 0.1, 0.3, 0.7, 1.2, 1.7 … 19.7 and 20 s.
		teststore.WantOps(t, "20 s without a message", s, "get 43, get head 43")
	})
}

// A long poll on more segments polls less often, down to once in 5 s.
func TestIdleWaitOnManySegments(t *testing.T) {
	for segments, want := range map[int]string{
		4:  "get 60, get head 60",   // at 0, 0.1, 0.3, 0.7, 1.5, 3.1, 5.1 … 19.1 and 20 s
		16: "get 160, get head 160", // at 0, 0.1, 0.3, 0.7, 1.5, 3.1, 6.3 … 16.3 and 20 s
	} {
		consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
			f.CreateTopic("a", segments, nil)
			teststore.WantOps(t, "20 s without a message", f.Count(func() { f.LongPoll("a") }), want)
		})
	}
}

// A long poll sleeps between polls even if no segment is open.
func TestWaitOnSealedTopic(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.CreateTopic("a", 1, nil).Open = nil
		teststore.WantOps(t, "20 s without a message", f.Count(func() { f.LongPoll("a") }), "get 43, get head 43")
	})
}

func TestWaitWakesAtOnce(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(f *consumetest.Fixture, m *catalog.Map)
	}{
		{
			name: "a message arrives",
			do: func(f *consumetest.Fixture, m *catalog.Map) {
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				f.Hub.Signal(m.ID())
			},
		},
		{
			name: "a message is released",
			do: func(f *consumetest.Fixture, m *catalog.Map) {
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				f.Release("a", f.Claim("a", 1), consume.ReleaseOptions{})
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				// This lies between two periodic polls. During one of them, the long poll could claim the message
				// before tc.do does.
				const at = 2 * time.Second
				m := f.CreateTopic("a", 2, nil)
				go func() {
					time.Sleep(at)
					tc.do(f, m)
				}()
				got, took := f.LongPoll("a")
				if len(got) != 1 || took != at {
					t.Errorf("got %d messages after %v, want 1 after %v", len(got), took, at)
				}
			})
		})
	}
}

func TestWaitWakesWhenAKeyIsUnblocked(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(f *consumetest.Fixture, got []consumetest.Received)
	}{
		{name: "by an ack", do: func(f *consumetest.Fixture, got []consumetest.Received) { f.Ack("a", got) }},
		{name: "by a release", do: func(f *consumetest.Fixture, got []consumetest.Received) {
			f.Release("a", got, consume.ReleaseOptions{})
		}},
		{name: "by a rejection", do: func(f *consumetest.Fixture, got []consumetest.Received) {
			f.Release("a", got, consume.ReleaseOptions{DeadLetter: true})
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				f.CreateTopic("dead", 1, nil)
				_, seg := f.CreateOrdered(func(s *record.Subscription) { s.MaxDeliveries, s.DeadLetterTopic = 5, "dead" })
				f.AddKeys(seg, false, "a1 a2")
				got := f.WantClaim("the first", 1, "a1")
				go func() {
					time.Sleep(2500 * time.Millisecond)
					tc.do(f, got)
				}()
				if got, took := f.LongPoll("a"); len(got) == 0 || took != 2500*time.Millisecond {
					t.Errorf("got %d messages after %v, want some after 2.5s", len(got), took)
				}
			})
		})
	}
}

func TestWaitFindsMessagesWithoutASignal(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		go func() {
			time.Sleep(7500 * time.Millisecond)
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		}()
		if got, took := f.LongPoll("a"); len(got) != 1 || took != 7700*time.Millisecond {
			t.Errorf("got %d messages after %v, want 1 after 7.7s", len(got), took)
		}
	})
}

func TestWaitWakesWhenSomethingFallsDue(t *testing.T) {
	for _, tc := range []struct {
		name string
		do   func(f *consumetest.Fixture, got []consumetest.Received)
		want time.Duration
	}{
		{name: "a claim ends", do: func(*consumetest.Fixture, []consumetest.Received) {}, want: 2 * time.Second},
		{
			name: "a released message's delay is over",
			do: func(f *consumetest.Fixture, got []consumetest.Received) {
				f.Release("a", got, consume.ReleaseOptions{HasDelay: true, Delay: 3300 * time.Millisecond})
			},
			want: 3300 * time.Millisecond,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, nil)
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				tc.do(f, f.ClaimWith(consume.ClaimRequest{Topic: "a", Visibility: 2 * time.Second}))
				if got, took := f.LongPoll("a"); len(got) != 1 || took != tc.want {
					t.Errorf("got %d messages after %v, want %v", len(got), took, tc.want)
				}
			})
		})
	}
}

// The long poll last read the cursor before the release.
func TestWaitLearnsOfAReleaseDelay(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		held := f.Claim("a", 1)
		go func() {
			time.Sleep(8100 * time.Millisecond)
			f.Release("a", held, consume.ReleaseOptions{HasDelay: true, Delay: 1200 * time.Millisecond})
		}()
		if got, took := f.LongPoll("a"); len(got) != 1 || took != 9300*time.Millisecond {
			t.Errorf("got %d messages after %v, want 1 after 9.3s", len(got), took)
		}
	})
}

// A message that is not visible yet is not claimed together with one that is. A poll that finds only delayed messages
// waits until the first is visible.
func TestWaitDeliversDelayedMessagesOnlyWhenDue(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, func(topic *record.Topic, _ *record.Subscription) { topic.Config.DefaultDelay = time.Second })
		start := time.Now()
		visible := []time.Duration{3 * time.Second, 3 * time.Second, 9 * time.Second}
		f.Delay.OnPromote = func(now queue.Millis) (int, queue.Millis, error) {
			n := 0
			for len(visible) > 0 && now >= queue.MillisOf(start.Add(visible[0])) {
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				visible = visible[1:]
				n++
			}
			if len(visible) == 0 {
				return n, 0, nil
			}
			return n, queue.MillisOf(start.Add(visible[0])), nil
		}
		for _, want := range []struct {
			n  int
			at time.Duration
		}{
			{n: 2, at: 3 * time.Second},
			{n: 1, at: 9 * time.Second},
			{n: 0, at: 29 * time.Second},
		} {
			if got, _ := f.LongPoll("a"); len(got) != want.n || time.Since(start) != want.at {
				t.Errorf("got %d messages at %v, want %d at %v", len(got), time.Since(start), want.n, want.at)
			}
		}
	})
}

func TestFailedPromotionDoesNotBlockOtherMessages(t *testing.T) {
	for _, tc := range []struct {
		kind queue.Kind
		code queue.Code
	}{
		{kind: queue.KindUnavailable, code: queue.CodeUnavailable},
		{kind: queue.KindCorrupt, code: ""},
		{kind: queue.KindConflict, code: ""},
	} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, func(topic *record.Topic, _ *record.Subscription) { topic.Config.DefaultDelay = time.Second })
		f.Delay.OnPromote = func(queue.Millis) (int, queue.Millis, error) {
			return 0, 0, &queue.Error{Op: "promote", Kind: tc.kind}
		}
		_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		if tc.code != "" {
			teststore.WantCode(t, err, tc.code)
		} else if err != nil {
			t.Error(err)
		}
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		consumetest.WantOffsets(t, "a message that is not delayed", f.Claim("a", 1), 0)
	}
}

func TestWaitCanceled(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.CreateTopic("a", 1, nil)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(1500*time.Millisecond, cancel)
		start := time.Now()
		_, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait})
		teststore.WantCode(t, err, queue.CodeCanceled)
		if took := time.Since(start); took != 1500*time.Millisecond {
			t.Errorf("took %v, want 1.5s", took)
		}
	})
}

func TestWaitEndsBeforeTheCallersDeadline(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		f.CreateTopic("a", 1, nil)
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start := time.Now()
		got, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait})
		if took := time.Since(start); err != nil || len(got.Deliveries) != 0 || took != 2500*time.Millisecond {
			t.Errorf("got %+v, %v after %v; want an empty result after 2.5s", got, err, took)
		}
	})
}

func TestWaitEndsWhenTheTopicIsDeleted(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		go func() {
			time.Sleep(time.Second / 2)
			f.Registry.Drop("a")
			f.Hub.Signal(m.ID())
		}()
		_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait})
		teststore.WantCode(t, err, queue.CodeTopicNotFound)
	})
}

func TestManyLongPollsReceiveEachMessageOnce(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		const n = 20
		got := make(chan int, n)
		for range n {
			go func() {
				ms, _ := f.LongPoll("a")
				got <- len(ms)
			}()
		}
		time.Sleep(500 * time.Millisecond)
		f.Add(m.Open[0], false, consumetest.Numbered(5)...)
		f.Hub.Signal(m.ID())
		sum := 0
		for range n {
			sum += <-got
		}
		if sum != 5 {
			t.Errorf("%d messages were claimed, want 5", sum)
		}
	})
}

// slowReads is a store whose reads take 5 ms.
type slowReads struct{ meta.Store }

func (s slowReads) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	time.Sleep(5 * time.Millisecond)
	return s.Store.Get(ctx, key)
}

func TestEmptySegmentsAreReadInParallel(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		const n = 32
		f.Service = consume.New(f.DepsOn(slowReads{f.Meta}, f.Blob))
		f.CreateTopic("a", n, nil)
		start := time.Now()
		s := f.Count(func() { f.Claim("a", 10) })
		if took := time.Since(start); took > 80*time.Millisecond {
			t.Errorf("a poll of %d segments took %v, want at most 80ms", n, took)
		}
		teststore.WantOps(t, "poll", s, "get 32, get head 32")
	})
}

// A claim waits for capacity as it does for messages, and wakes as soon as another claim ends. If its time runs out,
// it reports the limit.
func TestWaitAtTheInFlightLimit(t *testing.T) {
	for name, end := range map[string]func(*consumetest.Fixture, []consumetest.Received){
		"ack": func(f *consumetest.Fixture, ms []consumetest.Received) { f.Ack("a", ms) },
		"release": func(f *consumetest.Fixture, ms []consumetest.Received) {
			f.Release("a", ms, consume.ReleaseOptions{Delay: time.Hour, HasDelay: true})
		},
		"nothing": nil,
	} {
		t.Run(name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 2; s.VisibilityTimeout = time.Hour })
				f.Add(m.Open[0], false, consumetest.Numbered(3)...)
				got := f.Claim("a", 2)
				if end != nil {
					go func() {
						time.Sleep(1234 * time.Millisecond)
						end(f, got[:1])
					}()
				}
				start := time.Now()
				out, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: 5 * time.Second})
				took := time.Since(start)
				if end == nil {
					teststore.WantCode(t, err, queue.CodeTooManyInFlight)
					wantLimit(t, err, 2)
					if took != 5*time.Second {
						t.Errorf("the response came after %v, want 5s", took)
					}
					return
				}
				if err != nil || len(out.Deliveries) != 1 || took != 1234*time.Millisecond {
					t.Errorf("got %d messages after %v, %v; want 1 after 1.234s", len(out.Deliveries), took, err)
				}
			})
		})
	}
}
