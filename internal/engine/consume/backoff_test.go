package consume_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestExpiryBacksOff lets each consumer die that gets one message. After the first time it comes back at once, then after ever
// longer pauses, and at last it is a dead letter. All others get through.
func TestExpiryBacksOff(t *testing.T) {
	const poison = 7
	steps := []time.Duration{time.Hour, 10 * time.Second, 5 * time.Minute}
	for _, tc := range []struct {
		name     string
		ordering record.Ordering
		n, most  int // messages in all, and in a claim
		bytes    int // of a cursor's record
		backoff  []time.Duration
		want     []time.Duration // from each delivery of the poison message to the next
	}{
		{"one at a time", "", 20, 1, 0, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"a thousand at once", "", 1000, 1000, 0, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"in leaves", "", 20, 1, 60, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"order by key", record.OrderingKey, 20, 1, 0, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"order by key, a thousand", record.OrderingKey, 1000, 1000, 0, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"order by key, in leaves", record.OrderingKey, 20, 1, 60, steps, []time.Duration{0, 10 * time.Second, 5 * time.Minute, 5 * time.Minute}},
		{"no backoff", "", 20, 1, 0, nil, []time.Duration{0, 0, 0, 0}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			e := newEnv(t, options{change: func(d *consume.Deps) { d.MaxCursorBytes = tc.bytes }})
			e.topic("dead", 1, nil)
			m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) {
				s.MaxDeliveries, s.DeadLetterTopic, s.Ordering, s.Backoff = len(tc.want)+1, "dead", tc.ordering, tc.backoff
			})
			recs := make([]batch.Record, tc.n)
			for i := range recs {
				recs[i] = batch.Record{Slot: queue.Slot(m.Open[0].Range.Lo), Key: fmt.Appendf(nil, "k%d", i%10), Body: fmt.Appendf(nil, "m%d", i)}
			}
			e.addRecords(m.Open[0], false, recs)
			acked := make(map[queue.Offset]int)
			var came []queue.Millis
			for end := e.clock().Add(20 * time.Minute); e.clock() < end; e.pass(time.Second) {
				for got := e.claim("a", tc.most); len(got) > 0; got = e.claim("a", tc.most) {
					for _, with := range byClaim(got) {
						if slices.ContainsFunc(with, func(g msg) bool { return g.off == poison }) {
							came = append(came, e.clock())
							continue // the consumer is dead
						}
						for _, g := range with {
							if acked[g.off]++; tc.ordering == record.OrderingKey && g.off%10 == poison && len(came) <= len(tc.want) {
								t.Fatalf("%d came before %d of its key was done", g.off, poison)
							}
						}
						e.ack("a", with)
					}
				}
			}
			var waits []time.Duration
			for i := range came[1:] {
				waits = append(waits, came[i+1].Sub(came[i])-30*time.Second)
			}
			if !slices.Equal(waits, tc.want) {
				t.Errorf("it came after %v, want %v", waits, tc.want)
			}
			if got := e.claim("dead", 10); len(got) != 1 || got[0].body != fmt.Sprintf("m%d", poison) {
				t.Errorf("the dead-letter topic has %v", got)
			}
			if len(acked) != tc.n-1 {
				t.Errorf("%d of %d messages were acknowledged", len(acked), tc.n-1)
			}
		})
	}
}

// TestWhileAnExpiredClaimBacksOff: its consumer may still acknowledge, and others may use its room.
func TestWhileAnExpiredClaimBacksOff(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.MaxInFlight, s.Backoff = 2, []time.Duration{time.Minute}
	})
	e.add(m.Open[0], false, numbered(2)...)
	e.claim("a", 1)
	e.claim("a", 1)
	e.pass(30 * time.Second)
	late := e.claim("a", 2)
	e.add(m.Open[0], false, numbered(4)...)
	e.pass(30 * time.Second)
	status := func(ready, inFlight, delayed uint64) {
		t.Helper()
		st, err := e.svc.Status(t.Context(), "a", "sub")
		if err != nil || st.Ready != ready || st.InFlight != inFlight || st.Delayed != delayed {
			t.Errorf("status is %+v, %v; want %d ready, %d in flight, %d delayed", st, err, ready, inFlight, delayed)
		}
	}
	status(4, 0, 2)
	next := e.claim("a", 6)
	wantOffsets(t, "meanwhile", next, 2, 3)
	status(2, 2, 2)
	e.ack("a", slices.Concat(late[:1], next))
	e.pass(time.Minute)
	wantOffsets(t, "after the pause", e.claim("a", 3), 1, 4)
}
