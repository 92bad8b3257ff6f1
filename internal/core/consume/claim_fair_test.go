package consume_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// countOps returns the number of store ops that run causes.
func countOps(f *consumetest.Fixture, run func()) (n int) {
	for _, r := range f.Count(run).Rows {
		n += int(r.Ops)
	}
	return n
}

// The same bounds hold for both backlogs. Without fairness, even the smaller one would take 100 claims.
func TestQuietKeyDoesNotWait(t *testing.T) {
	for kind, config := range consumetest.FairKinds() {
		for _, backlog := range []int{1000, 100_000} {
			t.Run(fmt.Sprint(kind, backlog), func(t *testing.T) {
				f, m := consumetest.NewWithConfig(t, config)
				f.Flood(m, "noisy", backlog)
				f.Send(m, "quiet1")
				first, _ := f.ClaimUntil("quiet1", 10, 1)

				f.Release("a", first, consume.ReleaseOptions{})
				f.ClaimUntil("quiet1", 10, 1)
				f.Advance(time.Minute)
				again, _ := f.ClaimUntil("quiet1", 10, 1)
				f.Ack("a", again)

				f.Flood(m, "noisy", 50)
				f.Send(m, "later1")
				calls := countOps(f, func() { f.ClaimUntil("later1", 10, 1) })
				if calls > 40 {
					t.Errorf("a claim and its ack made %d store calls, want at most 40", calls)
				}

				f.Flood(m, "burst", 99)
				f.Send(m, "burst1")
				_, burst := f.ClaimUntil("burst1", 10, 21)

				f.Flood(m, "noisy", 500)
				f.Send(m, "single1")
				_, single := f.ClaimUntil("single1", 1, 2) // a choice between two decides who gets a response of one message

				f.Flood(m, "noisy", 500)
				m = publish(f, splitSegment(f, m, m.Open[0]))
				f.Flood(m, "noisy", 500)
				m = publish(f, mergeSegments(f, m, m.Open[0], m.Open[1]))
				f.Flood(m, "noisy", 500)
				f.Send(m, "quiet2")
				// If the subscription tracks keys, claims must visit each of the four segments after its predecessors. Each
				// segment is the first to be scanned once in four claims.
				_, across := f.ClaimUntil("quiet2", 10, 4*4)
				t.Logf("%d store calls; claims: %d for a burst, %d one by one, %d across segments", calls, burst, single, across)
			})
		}
	}
}

// The largest key has just over a twentieth of the window, and all others have less.
func TestKeysWithAnEvenLoadAreNotDeferred(t *testing.T) {
	similar := eachKey(20, "#key")
	for name, c := range map[string]struct {
		keys string
		want []queue.Offset
	}{
		"twenty similar keys":        {strings.Repeat("largest "+similar, 40) + strings.Repeat("largest largest "+similar, 8), consumetest.Span(0, 10)},
		"one key far above the rest": {strings.Repeat("largest ", 55) + strings.Repeat(eachKey(38, "#key"), 25), consumetest.Span(55, 65)},
	} {
		t.Run(name, func(t *testing.T) {
			f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
			f.AddKeys(m.Open[0], false, c.keys)
			consumetest.WantOffsets(t, "the first claim", f.Claim("a", 10), c.want...)
		})
	}
}

// The flood spans many leaves, and the messages that fail are in late ones.
func TestRetriesOvertakeFloodsInLeaves(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
	f.Deps.MaxCursorBytes = 100
	var held []consumetest.Received
	for i := range 20 {
		body := fmt.Sprint("quiet", i)
		f.Flood(m, "noisy", 200)
		f.Send(m, body)
		if got, _ := f.ClaimUntil(body, 10, 1); i == 10 || i == 15 {
			held = append(held, got...)
		} else {
			f.Ack("a", got)
		}
	}
	if end := f.Cursor(m, m.Open[0]).Leaves.End; end <= held[1].Offset {
		t.Fatalf("the leaves end at %d, want after %d", end, held[1].Offset)
	}
	f.Release("a", held[:1], consume.ReleaseOptions{})
	got, _ := f.ClaimUntil("quiet10", 10, 1)
	f.Ack("a", got)
	f.Advance(time.Minute)
	f.ClaimUntil("quiet15", 10, 1)
	if err := f.CheckCursor(m, m.Open[0]); err != nil {
		t.Error(err)
	}
}

// Fairness leaves no response empty and loses no message, even if it is turned off midway.
func TestFloodsAreDelivered(t *testing.T) {
	for kind, config := range consumetest.FairKinds() {
		t.Run(kind, func(t *testing.T) {
			f, m := consumetest.NewWithConfig(t, config)
			for range 10 {
				f.Send(m, strings.Repeat("a0 b0 ", 60)+"c0 -0")
			}
			for left := 1220; left > 0; {
				m.Subscriptions["sub"].Fair = left > 600
				if st := f.Status(); int(st.Ready) != left {
					t.Fatalf("%d are ready, want %d", st.Ready, left)
				}
				got := f.Claim("a", 15)
				f.Ack("a", got) // fails if the claim was empty
				left -= len(got)
			}
			f.WantClaim("in the end", 10, "")
		})
	}
}

func TestFairnessCostsNothingWithoutAFlood(t *testing.T) {
	for _, list := range []string{strings.Repeat("-0 ", 10), "a0 b0 c0 d0 e0 f0 g0 h0 i0 j0 k0 l0 m0 n0 o0 p0 q0 r0 s0 t0"} {
		for _, fair := range []bool{false, true} {
			f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: fair})
			for range 20 {
				f.Send(m, list)
			}
			teststore.WantOps(t, fmt.Sprint(fair, list), f.Count(func() {
				for range 20 {
					if list[0] == '-' {
						f.Restart()
					}
					f.Ack("a", f.Claim("a", len(strings.Fields(list))))
				}
			}), "get 1, get cursor 19, get head 20, get payload 20, settle 20, take 20")
		}
	}
}

// TestFloodCost asserts the cost of 10 claims and acks of deferred messages.
func TestFloodCost(t *testing.T) {
	for kind, want := range map[string]string{
		"unordered": "get cursor 10, get head 10, settle 10, take 10",
		"ordered":   "delete due 20, get cursor 20, get head 10, put due 20, query cursor 20, query due 10, settle 10, take 20, transact 20",
	} {
		f, m := consumetest.NewWithConfig(t, consumetest.FairKinds()[kind])
		f.Flood(m, "noisy", 1000)
		f.Ack("a", f.Claim("a", 10))
		teststore.WantOps(t, kind, f.Count(func() {
			for range 10 {
				f.Advance(time.Minute)
				f.Ack("a", f.Claim("a", 10))
			}
		}), want)
	}
}

// The next process continues where the lookahead stopped.
func TestLookaheadIsBoundedOnASlowStore(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
	for range 1500 {
		f.Flood(m, "noisy", 10)
	}
	f.Send(m, "quiet1")
	f.Deps.Clock = func() time.Time {
		f.Advance(time.Second)
		return f.Now()
	}
	f.Restart()
	if calls := countOps(f, func() { f.Ack("a", f.Claim("a", 10)) }); calls > 1200 {
		t.Errorf("got %d store calls, want at most 1200", calls)
	}
	f.ClaimUntil("quiet1", 10, 1)
}

func TestFloodLeavesHalfOfTheBytesToOthers(t *testing.T) {
	all, _ := queue.ParseFilter([]string{"!absent"})
	for _, filter := range []queue.Filter{{}, all} {
		f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true, Filter: filter})
		f.Flood(m, "noisy", 100)
		f.Claim("a", 1)
		f.Send(m, "quiet1")
		consumetest.WantOffsets(t, "bytes for four messages", f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxBytes: 24}), 1, 2, 3, 100)
	}
}

func TestInFlightLimitPerKey(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{MaxInFlightPerKey: 2})
	f.AddKeys(m.Open[0], false, "a1 a2 a3 a4 b1 -1 -2 -3")
	first := f.WantClaim("one", 1, "a1")
	f.Restart()
	rest := f.WantClaim("up to the limit", 10, "a2 b1 -1 -2 -3")
	f.WantClaim("at the limit", 10, "")
	f.Release("a", first, consume.ReleaseOptions{HasDelay: true, Delay: time.Second})
	f.Ack("a", rest)
	f.Ack("a", f.WantClaim("a retry counts against the limit", 10, "a3"))
	last := f.WantClaim("a retry blocks no later message", 10, "a4")

	m = publish(f, splitSegment(f, m, m.Open[0]))
	f.Send(m, "a5 a6 b2")
	wantBodies(f, "the limit is for all segments", "b2")
	f.Ack("a", last)
	wantBodies(f, "one is done", "a5")

	f, m = consumetest.NewWithConfig(t, record.SubscriptionConfig{MaxInFlightPerKey: 2, Ordering: record.OrderingKey})
	f.AddKeys(m.Open[0], false, "a1 a2 a3 b1")
	f.Ack("a", f.WantClaim("in order", 10, "a1 a2 b1")[:1])
	f.WantClaim("one run at a time", 10, "")
}

// This holds even if the key has many leaves.
func TestSlowMessageCountsOnceAgainstItsKeyLimit(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{MaxInFlightPerKey: 3})
	f.Deps.MaxCursorBytes = 30
	f.Restart()
	f.AddKeys(m.Open[0], false, "a1 "+strings.Repeat("a0 -0 ", 40))
	f.Ack("a", f.Claim("a", 100)[1:])
	f.AddKeys(m.Open[0], false, "a0 a0")
	for range 20 {
		got := f.WantClaim("beside the slow one", 10, "a0 a0")
		f.WantClaim("at the limit", 10, "")
		f.Ack("a", got)
	}
	if f.Cursor(m, m.Open[0]).Leaves.End == 0 {
		t.Error("the cursor has no leaves, want some")
	}
}

// A successor opens early only for keys that have nothing unfinished in any ancestor.
func TestFairOrderAcrossSegments(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, consumetest.FairKinds()["ordered"])
	f.Flood(m, "a", 30)
	held := f.Claim("a", 10)
	f.Send(m, "b1")
	slowReads := wantBodies(f, "beside the flood", "b1")
	f.Send(m, "b2")
	m = splitSegment(f, m, m.Open[0])
	m = publish(f, mergeSegments(f, m, m.Open[0], m.Open[1]))
	f.Send(m, "a1 b3 c1")
	wantBodies(f, "two segments later", "c1")
	wantBodies(f, "the empty ones between do not count as drained", "")
	f.Ack("a", slowReads)
	f.Ack("a", wantBodies(f, "from the first segment", "b2"))
	wantBodies(f, "from the last", "b3")
	f.Ack("a", held)
	f.Ack("a", wantBodies(f, "the rest of the flood", strings.Repeat("a0 ", 19)+"a0"))
	wantBodies(f, "after it", "a1")
}

// A key continues at once after a dead letter, and an unreadable message returns to its leaf.
func TestFailuresInChains(t *testing.T) {
	config := consumetest.FairKinds()["ordered"]
	config.MaxDeliveries, config.DeadLetterTopic = 5, "dead"
	f, m := consumetest.NewWithConfig(t, config)
	f.CreateTopic("dead", 1, nil)
	f.Send(m, "a1 a2")
	addPayloadKeyed(f, m.Open[0], "a3", true)
	f.Flood(m, "a", 30)
	f.Release("a", f.WantClaim("the first", 1, "a1"), consume.ReleaseOptions{DeadLetter: true})
	f.WantClaim("up to the damaged one", 10, "a2")
	if st := f.Status(); st.InFlight != 1 || st.Unreadable != 1 || st.Ready != 30 {
		t.Errorf("status = %+v, want 1 in flight, 1 unreadable and 30 ready", st)
	}
}

func TestFloodThatExceedsOnlyMaxBytesIsDeferred(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Fair = true })
	f.AddKeys(m.Open[0], false, strings.Repeat("busy1 ", 50)+"quiet1")
	got := f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 100, MaxBytes: 50})
	if !slices.ContainsFunc(got, func(m consumetest.Received) bool { return m.Body == "quiet1" }) {
		t.Errorf("got %v, want the quiet key's message in the first claim", got)
	}
}
