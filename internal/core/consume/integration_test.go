package consume_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// assembled is a whole system with the real topics, produce and delay services, for use in a synctest bubble.
type assembled struct{ *testsys.System }

func newAssembled(t *testing.T) *assembled {
	return &assembled{testsys.New(teststore.New(t, teststore.Options{RealTime: true}), system.Deps{})}
}

// claimAll claims up to 100 messages, and returns their sorted bodies and the messages.
func (s *assembled) claimAll(topic string, wait time.Duration) ([]string, []consumetest.Received) {
	s.T.Helper()
	got, err := s.Consume.Claim(s.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: 100, Wait: wait})
	if err != nil {
		s.T.Fatal(err)
	}
	ms := consumetest.Messages(s.T, got.Deliveries)
	var bodies []string
	for _, m := range ms {
		bodies = append(bodies, m.Body)
	}
	slices.Sort(bodies)
	return bodies, ms
}

func TestDelayedMessagesArriveOnTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newAssembled(t)
		s.CreateTopic("a", topics.Config{DefaultDelay: 10 * time.Second, MinSegments: 2})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{})
		start := time.Now()
		s.Send("a",
			produce.Message{Key: []byte("x"), Body: []byte("default")},
			produce.Message{Key: []byte("y"), Body: []byte("now"), HasDelay: true},
			produce.Message{Key: []byte("z"), Body: []byte("soon"), Delay: 3 * time.Second, HasDelay: true},
		)
		for _, want := range []struct {
			at   time.Duration
			body string
		}{
			{at: 0, body: "now"},
			{at: 3 * time.Second, body: "soon"},
			{at: 10 * time.Second, body: "default"},
		} {
			bodies, ms := s.claimAll("a", queue.MaxWait)
			if !slices.Equal(bodies, []string{want.body}) || time.Since(start) != want.at {
				t.Errorf("got %q at %v, want %q at %v", bodies, time.Since(start), want.body, want.at)
			}
			errs, err := s.Consume.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
			reportErrors(t, "ack", errs, err)
		}
	})
}

// TestNothingDelayedCostsNothing asserts the store calls of one produce, claim and ack, on a topic that ignores delays
// and on one that allows them while no message has one.
func TestNothingDelayedCostsNothing(t *testing.T) {
	for name, tc := range map[string]struct {
		config topics.Config
		delay  time.Duration
	}{
		"default": {},
		"ignored": {config: topics.Config{Delays: "ignored"}, delay: time.Minute},
		"allowed": {config: topics.Config{Delays: record.DelaysAllowed}, delay: 0},
	} {
		for _, producer := range []string{"", "p"} {
			t.Run(name+" "+producer, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					s := newAssembled(t)
					s.CreateTopic("a", tc.config)
					s.Subscribe("a", "sub", topics.SubscriptionConfig{})
					round := func(n uint64) {
						req := produce.Request{Topic: "a", Messages: []produce.Message{{Body: []byte("x"), Delay: tc.delay, HasDelay: true}}}
						if producer != "" {
							req.Idempotency = produce.Idempotency{ProducerID: producer, Sequence: n}
						}
						if got, err := s.Produce.Produce(t.Context(), req); err != nil || got.Runs[0].Err != nil {
							t.Fatal(got, err)
						}
						bodies, ms := s.claimAll("a", 0)
						if len(bodies) != 1 {
							t.Fatalf("claimed %q, want one message", bodies)
						}
						errs, err := s.Consume.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
						reportErrors(t, "ack", errs, err)
					}
					round(1)
					before := s.Meter.Snapshot()
					round(2)
					teststore.WantOps(t, "a round", s.Meter.Snapshot().Sub(before),
						"append 1, get cursor 1, get head 1, get payload 1, put payload 1, settle 1, take 1")
				})
			})
		}
	}
}

// The topic allows delays but has no default delay.
func TestOnlyMessagesWithADelayWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newAssembled(t)
		s.CreateTopic("a", topics.Config{Delays: record.DelaysAllowed, MinSegments: 2})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{})
		for range 3 {
			start := time.Now()
			s.Send("a",
				produce.Message{Key: []byte("x"), Body: []byte("now")},
				produce.Message{Key: []byte("y"), Body: []byte("late"), Delay: 5 * time.Second, HasDelay: true},
			)
			for _, want := range []struct {
				at   time.Duration
				body string
			}{
				{at: 0, body: "now"},
				{at: 5 * time.Second, body: "late"},
			} {
				bodies, ms := s.claimAll("a", queue.MaxWait)
				if !slices.Equal(bodies, []string{want.body}) || time.Since(start) != want.at {
					t.Errorf("got %q at %v, want %q at %v", bodies, time.Since(start), want.body, want.at)
				}
				errs, err := s.Consume.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
				reportErrors(t, "ack", errs, err)
			}
			time.Sleep(24 * time.Hour)
		}
	})
}

// With a large backlog of due messages, a claim promotes and receives only the earliest.
func TestClaimPromotesOnlyWhatItTakes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newAssembled(t)
		s.CreateTopic("a", topics.Config{DefaultDelay: time.Minute})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{})
		const due, most = 5000, 10
		for i := range due {
			s.Send("a", produce.Message{Body: fmt.Appendf(nil, "%04d", i)})
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Hour)
		for i := range 3 {
			before := s.Meter.Snapshot()
			got, err := s.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: most})
			if err != nil || len(got.Deliveries) != most {
				t.Fatal(got, err)
			}
			for j, m := range consumetest.Messages(t, got.Deliveries) {
				if want := fmt.Sprintf("%04d", i*most+j); m.Body != want {
					t.Errorf("claim %d got %s, want %s", i, m.Body, want)
				}
			}
			// The map's records, two queries of the delay index, a head, a transaction, the claim itself and the
			// payloads.
			if calls := s.Meter.Snapshot().Sub(before).Calls(); calls > 10+most {
				t.Errorf("claim %d made %d store calls, want at most %d: %v", i, calls, 10+most, s.Meter.Snapshot().Sub(before))
			}
		}
	})
}

func TestProduceAndDeadLetteringWakeLongPolls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newAssembled(t)
		s.CreateTopic("dead", topics.Config{})
		s.CreateTopic("a", topics.Config{})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		s.Subscribe("dead", "sub", topics.SubscriptionConfig{})
		start := time.Now()
		go func() {
			time.Sleep(1234 * time.Millisecond)
			s.Send("a", produce.Message{Body: []byte("x"), Headers: map[string]string{"own": "header"}})
		}()
		_, ms := s.claimAll("a", queue.MaxWait)
		if len(ms) != 1 || time.Since(start) != 1234*time.Millisecond {
			t.Fatalf("got %v at %v, want one message at 1.234s", ms, time.Since(start))
		}
		go func() {
			time.Sleep(1234 * time.Millisecond)
			errs, err := s.Consume.Release(t.Context(), "a", "sub", consumetest.Receipts(ms), consume.ReleaseOptions{Reason: "why"})
			reportErrors(t, "release", errs, err)
		}()
		_, ms = s.claimAll("dead", queue.MaxWait)
		if len(ms) != 1 || time.Since(start) != 2468*time.Millisecond {
			t.Fatalf("got %v at %v, want one dead letter at 2.468s", ms, time.Since(start))
		}
		if h := ms[0].Headers; h["own"] != "header" || h[queue.HeaderDeadReason] != "why" {
			t.Errorf("headers = %v, want the message's own and the reason", h)
		}
	})
}

func TestOneClaimSpansManySegments(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newAssembled(t)
		s.CreateTopic("a", topics.Config{MinSegments: 8})
		s.Subscribe("a", "sub", topics.SubscriptionConfig{})
		var want []string
		for i := range 50 {
			body := fmt.Sprintf("m%02d", i)
			want = append(want, body)
			s.Send("a", produce.Message{Key: []byte(body), Body: []byte(body)})
		}
		bodies, ms := s.claimAll("a", 0)
		if !slices.Equal(bodies, want) {
			t.Errorf("claimed %q, want %q", bodies, want)
		}
		errs, err := s.Consume.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
		reportErrors(t, "ack", errs, err)
		st, err := s.Backlog.Status(t.Context(), "a", "sub")
		if err != nil || st.Ready != 0 || st.InFlight != 0 || st.HasOldest || len(st.Segments) != 8 {
			t.Errorf("status = %+v, %v; want 8 empty segments", st, err)
		}
	})
}
