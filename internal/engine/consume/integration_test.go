package consume_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/delay"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// queues are the real use cases together, in a bubble.
type queues struct {
	t       *testing.T
	meter   *meter.Meter
	topics  *topics.Service
	produce *produce.Service
	consume *consume.Service
}

func newQueues(t *testing.T) *queues {
	q := &queues{t: t, meter: meter.New()}
	ids, hub := queue.NewIDs(nil), notify.NewHub()
	records := q.meter.Meta(memmeta.New(t))
	objects := memblob.New(t, time.Now, memblob.Options{})
	log := segment.New(segment.Deps{Meta: records, Blob: objects, IDs: ids, Clock: time.Now})
	q.topics = topics.New(topics.Deps{Meta: records, IDs: ids, Clock: time.Now})
	q.produce = produce.New(produce.Deps{
		Meta: records, Blob: objects, Presigner: signer{}, Log: log, Topics: q.topics, Hub: hub, IDs: ids, Clock: time.Now,
	})
	q.consume = consume.New(consume.Deps{
		Meta: records, Presigner: signer{}, Log: log, Topics: q.topics, Hub: hub, IDs: ids, Clock: time.Now,
		Delay: delay.New(delay.Deps{Meta: records, Blob: objects, Log: log, Topics: q.topics, IDs: ids, Clock: time.Now, Hub: hub}),
	})
	return q
}

func (q *queues) create(topic string, cfg topics.Config) {
	q.t.Helper()
	if _, _, err := q.topics.Create(q.t.Context(), topic, cfg); err != nil {
		q.t.Fatal(err)
	}
}

func (q *queues) subscribe(topic string, cfg topics.SubscriptionConfig) {
	q.t.Helper()
	if _, _, err := q.topics.CreateSubscription(q.t.Context(), topic, "sub", cfg, topics.Start{}); err != nil {
		q.t.Fatal(err)
	}
}

func (q *queues) send(topic string, msgs ...produce.Message) {
	q.t.Helper()
	got, err := q.produce.Produce(q.t.Context(), produce.Request{Topic: topic, Messages: msgs})
	if err != nil {
		q.t.Fatal(err)
	}
	for _, r := range got.Runs {
		if r.Err != nil {
			q.t.Fatal(r.Err)
		}
	}
}

// claim gives bodies and messages, sorted by body.
func (q *queues) claim(topic string, wait time.Duration) ([]string, []msg) {
	q.t.Helper()
	got, err := q.consume.Claim(q.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: 100, Wait: wait})
	if err != nil {
		q.t.Fatal(err)
	}
	ms := messages(q.t, got.Deliveries)
	var bodies []string
	for _, m := range ms {
		bodies = append(bodies, m.body)
	}
	slices.Sort(bodies)
	return bodies, ms
}

func TestDelayedTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueues(t)
		q.create("a", topics.Config{DefaultDelay: 10 * time.Second, MinSegments: 2})
		q.subscribe("a", topics.SubscriptionConfig{})
		start := time.Now()
		q.send("a",
			produce.Message{Key: []byte("x"), Body: []byte("default")},
			produce.Message{Key: []byte("y"), Body: []byte("now"), HasDelay: true},
			produce.Message{Key: []byte("z"), Body: []byte("soon"), Delay: 3 * time.Second, HasDelay: true},
		)
		for _, want := range []struct {
			at   time.Duration
			body string
		}{{0, "now"}, {3 * time.Second, "soon"}, {10 * time.Second, "default"}} {
			bodies, ms := q.claim("a", queue.MaxWait)
			if !slices.Equal(bodies, []string{want.body}) || time.Since(start) != want.at {
				t.Errorf("got %q at %v, want %q at %v", bodies, time.Since(start), want.body, want.at)
			}
			errs, err := q.consume.Ack(t.Context(), "a", "sub", receipts(ms))
			wantNone(t, "ack", errs, err)
		}
	})
}

// TestNothingDelayedCostsNothing holds the counts of a whole round, produce, claim and ack, where delays are ignored,
// and where they are allowed and no message has one.
func TestNothingDelayedCostsNothing(t *testing.T) {
	for name, tc := range map[string]struct {
		config topics.Config
		delay  time.Duration
	}{
		"ignored": {topics.Config{}, time.Minute},
		"allowed": {topics.Config{Delays: record.DelaysAllowed}, 0},
	} {
		for _, producer := range []string{"", "p"} {
			t.Run(name+" "+producer, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					q := newQueues(t)
					q.create("a", tc.config)
					q.subscribe("a", topics.SubscriptionConfig{})
					round := func(n uint64) {
						req := produce.Request{Topic: "a", Messages: []produce.Message{{Body: []byte("x"), Delay: tc.delay, HasDelay: true}}}
						if producer != "" {
							req.Idempotency = produce.Idempotency{ProducerID: producer, Sequence: n}
						}
						if got, err := q.produce.Produce(t.Context(), req); err != nil || got.Runs[0].Err != nil {
							t.Fatal(got, err)
						}
						bodies, ms := q.claim("a", 0)
						if len(bodies) != 1 {
							t.Fatalf("claimed %q", bodies)
						}
						errs, err := q.consume.Ack(t.Context(), "a", "sub", receipts(ms))
						wantNone(t, "ack", errs, err)
					}
					round(1)
					before := q.meter.Snapshot()
					round(2)
					wantOps(t, "a round", q.meter.Snapshot().Sub(before),
						"append 1, get cursor 1, get head 1, get payload 1, put payload 1, settle 1, take 1")
				})
			})
		}
	}
}

// TestAllowedDelays: on a topic without default delay that allows delays, just the messages that have one wait.
func TestAllowedDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueues(t)
		q.create("a", topics.Config{Delays: record.DelaysAllowed, MinSegments: 2})
		q.subscribe("a", topics.SubscriptionConfig{})
		for range 3 {
			start := time.Now()
			q.send("a",
				produce.Message{Key: []byte("x"), Body: []byte("now")},
				produce.Message{Key: []byte("y"), Body: []byte("late"), Delay: 5 * time.Second, HasDelay: true},
			)
			for _, want := range []struct {
				at   time.Duration
				body string
			}{{0, "now"}, {5 * time.Second, "late"}} {
				bodies, ms := q.claim("a", queue.MaxWait)
				if !slices.Equal(bodies, []string{want.body}) || time.Since(start) != want.at {
					t.Errorf("got %q at %v, want %q at %v", bodies, time.Since(start), want.body, want.at)
				}
				errs, err := q.consume.Ack(t.Context(), "a", "sub", receipts(ms))
				wantNone(t, "ack", errs, err)
			}
			time.Sleep(24 * time.Hour)
		}
	})
}

// TestStoreCallsOfALargeBacklog: a claim promotes what it takes and not all that is due, and gets the earliest.
func TestStoreCallsOfALargeBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueues(t)
		q.create("a", topics.Config{DefaultDelay: time.Minute})
		q.subscribe("a", topics.SubscriptionConfig{})
		const due, most = 5000, 10
		for i := range due {
			q.send("a", produce.Message{Body: fmt.Appendf(nil, "%04d", i)})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Hour)
		for i := range 3 {
			before := q.meter.Snapshot()
			got, err := q.consume.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: most})
			if err != nil || len(got.Deliveries) != most {
				t.Fatal(got, err)
			}
			for j, m := range messages(t, got.Deliveries) {
				if want := fmt.Sprintf("%04d", i*most+j); m.body != want {
					t.Errorf("claim %d got %s, want %s", i, m.body, want)
				}
			}
			// The map's records, two looks at the index, a head, a transaction, the claim itself and the payloads.
			if calls := q.meter.Snapshot().Sub(before).Calls(); calls > 10+most {
				t.Errorf("claim %d made %d store calls: %v", i, calls, q.meter.Snapshot().Sub(before))
			}
		}
	})
}

func TestWakesAcrossUseCases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueues(t)
		q.create("dead", topics.Config{})
		q.create("a", topics.Config{})
		q.subscribe("a", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		q.subscribe("dead", topics.SubscriptionConfig{})
		start := time.Now()
		go func() {
			time.Sleep(1234 * time.Millisecond)
			q.send("a", produce.Message{Body: []byte("x"), Headers: map[string]string{"own": "header"}})
		}()
		_, ms := q.claim("a", queue.MaxWait)
		if len(ms) != 1 || time.Since(start) != 1234*time.Millisecond {
			t.Fatalf("got %v at %v", ms, time.Since(start))
		}
		go func() {
			time.Sleep(1234 * time.Millisecond)
			errs, err := q.consume.Release(t.Context(), "a", "sub", receipts(ms), consume.ReleaseOptions{Reason: "why"})
			wantNone(t, "release", errs, err)
		}()
		_, ms = q.claim("dead", queue.MaxWait)
		if len(ms) != 1 || time.Since(start) != 2468*time.Millisecond {
			t.Fatalf("got %v at %v", ms, time.Since(start))
		}
		if h := ms[0].headers; h["own"] != "header" || h[consume.HeaderReason] != "why" {
			t.Errorf("headers are %v", h)
		}
	})
}

func TestManySegmentsTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newQueues(t)
		q.create("a", topics.Config{MinSegments: 8})
		q.subscribe("a", topics.SubscriptionConfig{})
		var want []string
		for i := range 50 {
			body := fmt.Sprintf("m%02d", i)
			want = append(want, body)
			q.send("a", produce.Message{Key: []byte(body), Body: []byte(body)})
		}
		bodies, ms := q.claim("a", 0)
		if !slices.Equal(bodies, want) {
			t.Errorf("claimed %q", bodies)
		}
		errs, err := q.consume.Ack(t.Context(), "a", "sub", receipts(ms))
		wantNone(t, "ack", errs, err)
		st, err := q.consume.Status(t.Context(), "a", "sub")
		if err != nil || st.Ready != 0 || st.InFlight != 0 || st.HasOldest || len(st.Segments) != 8 {
			t.Errorf("status is %+v, %v", st, err)
		}
	})
}
