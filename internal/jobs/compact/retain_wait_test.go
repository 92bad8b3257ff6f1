package compact_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meter"
)

// compactorEvery is how often the compactor runs in AWS.
const compactorEvery = 5 * time.Minute

// runs runs the compactor on its schedule for some time.
func (r *rig) runs(during time.Duration) {
	r.t.Helper()
	for range during / compactorEvery {
		r.pass(compactorEvery)
		r.run()
	}
}

// TestRetainSoon: messages go some minutes after all have finished them, whether their topic is new, has had none for long, or has had
// these for long.
func TestRetainSoon(t *testing.T) {
	for name, tc := range map[string]struct{ idle, unread time.Duration }{
		"new": {}, "after days without messages": {idle: 100 * time.Hour}, "read late": {unread: 30 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create("one", keeping(topics.Retention{Consumed: time.Minute}))
			r.subscribe("one", "sub")
			for round := range uint64(2) {
				r.runs(tc.idle)
				for range 5 { // too few for a page
					r.send("one", produce.Message{Body: []byte("x")}, produce.Message{Body: []byte("y")})
				}
				r.runs(tc.unread)
				r.take("one", "sub", 10)
				r.runs(2 * compactorEvery)
				if st, err := r.sys.Topics.Status(t.Context(), "one"); err != nil || st.Messages != 0 {
					t.Errorf("round %d: %d messages are left, %v", round, st.Messages, err)
				}
			}
			r.settle()
			r.audit()
		})
	}
}

// TestRetainBytesSoon: a topic that has become too large is seen in some minutes, even if no segment is by itself.
func TestRetainBytesSoon(t *testing.T) {
	r := newRig(t)
	cfg := keeping(topics.Retention{Bytes: 1_000_000})
	cfg.MinSegments = 4
	r.create("one", cfg)
	for range 2 {
		r.runs(30 * time.Hour)
		for i := range 12 {
			r.send("one", produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: make([]byte, 100_000)})
		}
		r.runs(2 * compactorEvery)
		if st, err := r.sys.Topics.Status(t.Context(), "one"); err != nil || st.Bytes != 1_000_000 {
			t.Errorf("%d bytes are left, %v", st.Bytes, err)
		}
	}
}

// TestRetainYear: what the visits to a topic cost in a year if nothing happens in it. Only the first message of an empty topic costs
// its producer a request more.
func TestRetainYear(t *testing.T) {
	const days = 20
	for name, tc := range map[string]struct {
		keeps    topics.Retention
		messages int
		most     float64
	}{
		"empty, consumed":  {topics.Retention{Consumed: time.Minute}, 0, 0.003},
		"empty, bytes":     {topics.Retention{Bytes: 1_000_000}, 0, 0.003},
		"empty, age":       {topics.Retention{Age: time.Hour}, 0, 0.003},
		"unread, a minute": {topics.Retention{Consumed: time.Minute}, 10, 0.15},
		"unread, a day":    {topics.Retention{Consumed: 24 * time.Hour}, 10, 0.15},
		"not full":         {topics.Retention{Bytes: 1_000_000}, 10, 0.15},
		"unread, age":      {topics.Retention{Age: 365 * 24 * time.Hour}, 10, 0.001},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create("one", keeping(tc.keeps))
			r.subscribe("one", "sub")
			produced, visits := meter.New(), meter.New()
			r.sys = r.system(produced.Meta(r.meta), r.blob, r.clock)
			for range tc.messages {
				r.send("one", produce.Message{Body: []byte("x")})
				r.pass(time.Minute)
			}
			asked := int64(0)
			if tc.messages > 0 && tc.keeps.Age == 0 {
				asked = 1
			}
			if got := produced.Snapshot(); got.Ops("put retention work") != asked {
				t.Errorf("the producer asked for %d visits, want %d", got.Ops("put retention work"), asked)
			}
			r.runs(3 * 24 * time.Hour) // until the intervals are long
			idle := meter.New()
			s, none := r.compactor(visits.Meta(r.meta), r.blob), newRig(t).compactor(idle.Meta(newRig(t).meta), r.blob)
			for range days * 24 * time.Hour / compactorEvery {
				r.pass(compactorEvery)
				if _, err := s.Run(t.Context()); err != nil {
					t.Fatal(err)
				}
				if _, err := none.Run(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			prices := meter.USEast1()
			year := (visits.Snapshot().Cost(prices).Total - idle.Snapshot().Cost(prices).Total) * 365 / days
			if t.Logf("$%.4f a year", year); year > tc.most {
				t.Errorf("more than $%.4f\n%s", tc.most, visits.Snapshot())
			}
		})
	}
}
