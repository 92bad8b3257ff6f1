package consume_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fairKinds are the subscriptions that keep a flood in different ways.
func fairKinds() map[string]record.SubscriptionConfig {
	return map[string]record.SubscriptionConfig{
		"unordered": {Fair: true},
		"ordered":   {Fair: true, Ordering: record.OrderingKey},
		"limited":   {Fair: true, MaxInFlightPerKey: 20},
	}
}

// configured has a topic "a" of one segment, and makes the same random choices in each run.
func configured(t *testing.T, c record.SubscriptionConfig) (*env, *topics.Map) {
	e := newEnv(t, options{ids: repeatable([32]byte{1})})
	m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		c.VisibilityTimeout, c.MaxInFlight = s.VisibilityTimeout, max(c.MaxInFlight, s.MaxInFlight)
		s.SubscriptionConfig = c
	})
	return e, m
}

func (e *env) flood(m *topics.Map, key string, n int) {
	for ; n > 0; n -= 500 {
		e.send(m, strings.Repeat(key+"0 ", min(n, 500)))
	}
}

// await claims n at a time until a body comes, which must be within most claims. Each call is a new process's, as on Lambda at
// worst. All other messages are acknowledged.
func (e *env) await(body string, n, most int) (found []msg, claims int) {
	e.t.Helper()
	for len(found) == 0 {
		if claims++; claims > most {
			e.t.Fatalf("%s has not come in %d claims", body, most)
		}
		e.pass(time.Millisecond)
		e.fresh()
		var others []msg
		for _, m := range e.claim("a", n) {
			if m.body == body {
				found = append(found, m)
			} else {
				others = append(others, m)
			}
		}
		if e.pass(time.Millisecond); len(others) > 0 {
			e.fresh()
			e.ack("a", others)
		}
	}
	return found, claims
}

func (e *env) calls(f func()) (n int) {
	for _, r := range e.spent(f).Rows {
		n += int(r.Ops)
	}
	return n
}

// TestQuietKeyDoesNotWait has the same bounds for both backlogs. Without fairness the smaller one takes 100 claims.
func TestQuietKeyDoesNotWait(t *testing.T) {
	for kind, config := range fairKinds() {
		for _, backlog := range []int{1000, 100_000} {
			t.Run(fmt.Sprint(kind, backlog), func(t *testing.T) {
				e, m := configured(t, config)
				e.flood(m, "noisy", backlog)
				e.send(m, "quiet1")
				first, _ := e.await("quiet1", 10, 1)

				e.release("a", first, consume.ReleaseOptions{})
				e.await("quiet1", 10, 1)
				e.pass(time.Minute)
				again, _ := e.await("quiet1", 10, 1)
				e.ack("a", again)

				e.flood(m, "noisy", 50)
				e.send(m, "later1")
				calls := e.calls(func() { e.await("later1", 10, 1) })
				if calls > 40 {
					t.Errorf("a claim and its ack make %d store calls", calls)
				}

				e.flood(m, "burst", 99)
				e.send(m, "burst1")
				_, burst := e.await("burst1", 10, 21)

				e.flood(m, "noisy", 500)
				e.send(m, "single1")
				_, single := e.await("single1", 1, 10) // a coin decides who gets an answer of one

				e.flood(m, "noisy", 500)
				m = e.show(e.split(m, m.Open[0]))
				e.flood(m, "noisy", 500)
				m = e.show(e.merge(m, m.Open[0], m.Open[1]))
				e.flood(m, "noisy", 500)
				e.send(m, "quiet2")
				_, across := e.await("quiet2", 10, 20) // and with which segment a claim begins
				t.Logf("%d store calls; claims: %d for a burst, %d one by one, %d across segments", calls, burst, single, across)
			})
		}
	}
}

// TestRetriesOvertakeFloodsInLeaves: the flood lies in many leaves, and the messages that fail in late ones.
func TestRetriesOvertakeFloodsInLeaves(t *testing.T) {
	e, m := configured(t, record.SubscriptionConfig{Fair: true})
	e.deps.MaxCursorBytes = 100
	var held []msg
	for i := range 20 {
		body := fmt.Sprint("quiet", i)
		e.flood(m, "noisy", 200)
		e.send(m, body)
		if got, _ := e.await(body, 10, 1); i == 10 || i == 15 {
			held = append(held, got...)
		} else {
			e.ack("a", got)
		}
	}
	if end := e.cursor(m, m.Open[0]).Leaves.End; end <= held[1].off {
		t.Fatalf("the leaves end at %d", end)
	}
	e.release("a", held[:1], consume.ReleaseOptions{})
	got, _ := e.await("quiet10", 10, 1)
	e.ack("a", got)
	e.pass(time.Minute)
	e.await("quiet15", 10, 1)
	if err := e.checkCursor(m, m.Open[0]); err != nil {
		t.Error(err)
	}
}

// TestFloodsAreDelivered: fairness leaves no answer empty and loses nothing, also if it is turned off.
func TestFloodsAreDelivered(t *testing.T) {
	for kind, config := range fairKinds() {
		t.Run(kind, func(t *testing.T) {
			e, m := configured(t, config)
			for range 10 {
				e.send(m, strings.Repeat("a0 b0 ", 60)+"c0 -0")
			}
			for left := 1220; left > 0; {
				m.Subscriptions["sub"].Fair = left > 600
				if st := e.counts(); int(st.Ready) != left {
					t.Fatalf("%d are ready, want %d", st.Ready, left)
				}
				got := e.claim("a", 15)
				e.ack("a", got) // which refuses none
				left -= len(got)
			}
			e.wantClaim("in the end", 10, "")
		})
	}
}

// TestFairCost: without keys, or without a flood, the store calls are those of any subscription.
func TestFairCost(t *testing.T) {
	for _, list := range []string{strings.Repeat("-0 ", 10), "a0 b0 c0 d0 e0 f0 g0 h0 i0 j0 k0 l0 m0 n0 o0 p0 q0 r0 s0 t0"} {
		for _, fair := range []bool{false, true} {
			e, m := configured(t, record.SubscriptionConfig{Fair: fair})
			for range 20 {
				e.send(m, list)
			}
			wantOps(t, fmt.Sprint(fair, list), e.spent(func() {
				for range 20 {
					if list[0] == '-' {
						e.fresh()
					}
					e.ack("a", e.claim("a", len(strings.Fields(list))))
				}
			}), "get 1, get cursor 19, get head 20, get payload 20, settle 20, take 20")
		}
	}
}

// TestFloodCost is that of 10 claims and acknowledgements of messages that were passed over.
func TestFloodCost(t *testing.T) {
	for kind, want := range map[string]string{
		"unordered": "get cursor 10, get head 10, settle 10, take 10",
		"ordered":   "delete due 20, get cursor 10, get head 10, put due 20, query cursor 20, query due 10, settle 20, take 20",
	} {
		e, m := configured(t, fairKinds()[kind])
		e.flood(m, "noisy", 1000)
		e.ack("a", e.claim("a", 10))
		wantOps(t, kind, e.spent(func() {
			for range 10 {
				e.pass(time.Minute)
				e.ack("a", e.claim("a", 10))
			}
		}), want)
	}
}

// TestLookingAheadIsBounded on a slow store, and the next process goes on from there.
func TestLookingAheadIsBounded(t *testing.T) {
	e, m := configured(t, record.SubscriptionConfig{Fair: true})
	for range 1500 {
		e.flood(m, "noisy", 10)
	}
	e.send(m, "quiet1")
	e.deps.Clock = func() time.Time { return time.UnixMilli(e.now.Add(1000)) }
	e.fresh()
	if calls := e.calls(func() { e.ack("a", e.claim("a", 10)) }); calls > 1200 {
		t.Errorf("%d store calls", calls)
	}
	e.await("quiet1", 10, 1)
}

// TestFairByBytes: a flood leaves others half of an answer's bytes, too.
func TestFairByBytes(t *testing.T) {
	all, _ := queue.ParseFilter([]string{"!absent"})
	for _, filter := range []queue.Filter{{}, all} {
		e, m := configured(t, record.SubscriptionConfig{Fair: true, Filter: filter})
		e.flood(m, "noisy", 100)
		e.claim("a", 1)
		e.send(m, "quiet1")
		wantOffsets(t, "room for four", e.claimWith(consume.ClaimRequest{Topic: "a", MaxBytes: 24}), 1, 2, 3, 100)
	}
}

func TestInFlightPerKey(t *testing.T) {
	e, m := configured(t, record.SubscriptionConfig{MaxInFlightPerKey: 2})
	e.addKeys(m.Open[0], false, "a1 a2 a3 a4 b1 -1 -2 -3")
	first := e.wantClaim("one", 1, "a1")
	e.fresh()
	rest := e.wantClaim("up to the limit", 10, "a2 b1 -1 -2 -3")
	e.wantClaim("at the limit", 10, "")
	e.release("a", first, consume.ReleaseOptions{HasDelay: true, Delay: time.Second})
	e.ack("a", rest)
	e.ack("a", e.wantClaim("a retry keeps its place", 10, "a3"))
	last := e.wantClaim("and holds up no other", 10, "a4")

	m = e.show(e.split(m, m.Open[0]))
	e.send(m, "a5 a6 b2")
	e.wantBodies("the limit is for all segments", "b2")
	e.ack("a", last)
	e.wantBodies("one is done", "a5")

	e, m = configured(t, record.SubscriptionConfig{MaxInFlightPerKey: 2, Ordering: record.OrderingKey})
	e.addKeys(m.Open[0], false, "a1 a2 a3 b1")
	e.ack("a", e.wantClaim("in order", 10, "a1 a2 b1")[:1])
	e.wantClaim("one run at a time", 10, "")
}

// TestSlowMessageTakesOnePlace, also of a key with many leaves.
func TestSlowMessageTakesOnePlace(t *testing.T) {
	e, m := configured(t, record.SubscriptionConfig{MaxInFlightPerKey: 3})
	e.deps.MaxCursorBytes = 30
	e.fresh()
	e.addKeys(m.Open[0], false, "a1 "+strings.Repeat("a0 -0 ", 40))
	e.ack("a", e.claim("a", 100)[1:])
	e.addKeys(m.Open[0], false, "a0 a0")
	for range 20 {
		got := e.wantClaim("beside the slow one", 10, "a0 a0")
		e.wantClaim("at the limit", 10, "")
		e.ack("a", got)
	}
	if e.cursor(m, m.Open[0]).Leaves.End == 0 {
		t.Error("there are no leaves")
	}
}

// TestFairOrderAcrossSegments: a successor opens early only for keys that have nothing before it, however far back.
func TestFairOrderAcrossSegments(t *testing.T) {
	e, m := configured(t, fairKinds()["ordered"])
	e.flood(m, "a", 30)
	held := e.claim("a", 10)
	e.send(m, "b1")
	slow := e.wantBodies("beside the flood", "b1")
	e.send(m, "b2")
	m = e.split(m, m.Open[0])
	m = e.show(e.merge(m, m.Open[0], m.Open[1]))
	e.send(m, "a1 b3 c1")
	e.wantBodies("two segments on", "c1")
	e.wantBodies("the empty ones between do not count as drained", "")
	e.ack("a", slow)
	e.ack("a", e.wantBodies("from the first segment", "b2"))
	e.wantBodies("from the last", "b3")
	e.ack("a", held)
	e.ack("a", e.wantBodies("the rest of the flood", strings.Repeat("a0 ", 19)+"a0"))
	e.wantBodies("after it", "a1")
}

// TestFailuresInChains: a key goes on at once after a dead letter, and what cannot be read goes back to its leaf.
func TestFailuresInChains(t *testing.T) {
	config := fairKinds()["ordered"]
	config.MaxDeliveries, config.DeadLetterTopic = 5, "dead"
	e, m := configured(t, config)
	e.topic("dead", 1, nil)
	e.send(m, "a1 a2")
	e.addPayloadKeyed(m.Open[0], "a3", true)
	e.flood(m, "a", 30)
	e.release("a", e.wantClaim("the first", 1, "a1"), consume.ReleaseOptions{DeadLetter: true})
	e.wantClaim("up to the damaged one", 10, "a2")
	if st := e.counts(); st.InFlight != 1 || st.Unreadable != 1 || st.Ready != 30 {
		t.Errorf("%+v", st)
	}
}
