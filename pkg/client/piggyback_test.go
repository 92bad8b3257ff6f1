package client

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// A consumer that claims one message at a time sends one request per message of a backlog. It sends two if the acks
// in its claims fail.
func TestAcksPiggybackOnClaims(t *testing.T) {
	for _, row := range []struct {
		name         string
		throttled    bool
		options      ConsumerOptions
		claims, acks int // at most
	}{
		// After the last message, one claim carries its ack and one finds the subscription empty.
		{"one worker", false, ConsumerOptions{Parallelism: 1, Prefetch: -1}, 100 + 1 + 1, 0},
		// The last five acks go with claims that return nothing, and then each of the four claims finds it empty.
		{"four workers", false, ConsumerOptions{Parallelism: 4, Claims: 4}, 100 + 5 + 4, 0},
		{"throttled acks", true, ConsumerOptions{Parallelism: 1, Prefetch: -1}, 100 + 1 + 1, 100},
		{"no acks", false, ConsumerOptions{Parallelism: 1, Prefetch: -1, NoAck: true}, 100 + 1, 0},
	} {
		t.Run(row.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const total = 100
				s := newFake(t)
				s.fill(total)
				s.throttlePiggybacked = row.throttled
				// Responses arrive and handlers finish at distinct instants, which fixes the order of events.
				s.faults = func(_ string, n int) fault {
					return fault{delay: 10*time.Millisecond + time.Duration(n)*time.Microsecond}
				}
				o := row.options
				o.MaxMessages, o.StopWhenEmpty, o.Wait = 1, true, time.Second
				var results atomic.Int32
				o.OnResult = func(_ *Received, err error) {
					if err != nil {
						t.Error(err)
					}
					results.Add(1)
				}
				r := consume(t, s, o, func(context.Context, *Received) error {
					time.Sleep(time.Nanosecond)
					return nil
				})
				if err := <-r.done; err != nil || len(r.errors()) > 0 {
					t.Errorf("Run returned %v with errors %v, want none", err, r.errors())
				}
				if !row.options.NoAck && len(s.done) != total || results.Load() != total {
					t.Errorf("%d done, %d results", len(s.done), results.Load())
				}
				if s.calls["claims"] > row.claims || s.calls["ack"] > row.acks {
					t.Errorf("too many requests: %d claims, %d acks", s.calls["claims"], s.calls["ack"])
				}
			})
		})
	}
}

// If no claim is due, an ack is sent separately, and its result does not wait for new messages.
func TestAcksDoNotWaitForClaims(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		began := time.Now()
		o := ConsumerOptions{MaxMessages: 1, Parallelism: 1, Wait: 10 * time.Second, OnResult: func(*Received, error) {
			if took := time.Since(began); took > 20*time.Millisecond {
				t.Errorf("the result came after %v", took)
			}
		}}
		r := consume(t, s, o, func(context.Context, *Received) error { return nil })
		r.until("the message is done", allDone(1))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	})
}

// If BeforeAck fails, the messages are released instead of being acknowledged with a claim.
func TestPiggybackedAcksWaitForBeforeAck(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		handled, failed, full := 0, false, errors.New("disk full")
		o := ConsumerOptions{MaxMessages: 1, Parallelism: 1, Prefetch: -1, BeforeAck: func() error {
			if handled > 5 && !failed { // only once: a later success must not acknowledge what was lost
				failed = true
				return full
			}
			return nil
		}}
		r := consume(t, s, o, func(context.Context, *Received) error { handled++; return nil })
		if err := <-r.done; !errors.Is(err, full) {
			t.Errorf("ended with %v", err)
		}
		if len(s.done) != 5 || len(s.releases) == 0 {
			t.Errorf("%d done, released %v", len(s.done), s.releases)
		}
	})
}

// Each receipt gets its own result, although consecutive receipts are coalesced.
func TestClaimWithAcks(t *testing.T) {
	s := newFake(t)
	s.fill(10)
	c := s.client(Options{Token: "secret"})
	o := ClaimOptions{MaxMessages: 5, VisibilityTimeout: time.Minute}
	got, err := c.Claim(t.Context(), "orders", "billing", o)
	if err != nil {
		t.Fatal(err)
	}
	o.Ack = &ClaimAck{}
	for _, m := range got {
		o.Ack.Receipts = append(o.Ack.Receipts, m.Receipt)
	}
	if _, err := c.Release(t.Context(), "orders", "billing", o.Ack.Receipts[1:2], ReleaseOptions{}); err != nil {
		t.Fatal(err)
	}
	if got, err = c.Claim(t.Context(), "orders", "billing", o); err != nil || len(got) != 5 {
		t.Errorf("claimed %d, %v", len(got), err)
	}
	results := o.Ack.Results
	if len(results) != 5 || queue.CodeOf(results[1]) != queue.CodeClaimLost {
		t.Fatalf("results %v", results)
	}
	for i, err := range results {
		if i != 1 && err != nil {
			t.Errorf("receipt %d: %v", i, err)
		}
	}
}

// With default options, a consumer that works through a backlog sends its acks with claims, whether its handlers or the
// network are the bottleneck. Only the acks that follow the last claim need requests of their own.
func TestBusyConsumerSendsOneRequestPerBatch(t *testing.T) {
	for name, row := range map[string]struct {
		latency, handling time.Duration
		options           ConsumerOptions
	}{
		"near server":     {latency: 300 * time.Microsecond, handling: 10 * time.Microsecond},
		"distant server":  {latency: 42 * time.Millisecond, handling: 10 * time.Microsecond},
		"slower handlers": {latency: 300 * time.Microsecond, handling: 11 * time.Millisecond},
		"large claims":    {latency: 300 * time.Microsecond, handling: 10 * time.Microsecond, options: ConsumerOptions{MaxMessages: 400, Prefetch: 400}},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const total = 2000
				s := newFake(t)
				s.fill(total + 1000)
				s.faults = func(string, int) fault { return fault{delay: row.latency} }
				r := consume(t, s, row.options, func(_ context.Context, m *Received) error {
					time.Sleep(row.handling + time.Duration(m.ID.Offset)) // distinct instants fix the order of events
					if m.ID.Offset == total {
						// A claim asks for at least half of MaxMessages, and adaptive claims average more than 100 messages.
						limit := total/(cmp.Or(row.options.MaxMessages, 200)/2) + 2
						if claims, acks := s.count("claims"), s.count("ack"); claims > limit || acks != 0 {
							t.Errorf("got %d claims and %d ack requests, want at most %d and 0", claims, acks, limit)
						}
					}
					return nil
				})
				r.until("done", allDone(total+1000))
				if err := r.stop(); err != nil || len(r.errors()) > 0 {
					t.Errorf("Run returned %v with errors %v, want none", err, r.errors())
				}
			})
		})
	}
}

// The first of 100 messages is handled at once, and no claim follows because the other handlers are slow.
func TestAcksDoNotWaitForSlowHandlers(t *testing.T) {
	for name, row := range map[string]struct {
		options  ConsumerOptions
		ordering string
		want     time.Duration
	}{
		"all handlers busy": {want: busyAckLinger},
		"one slow key":      {ordering: OrderingKey, want: defaultAckLinger},
		"explicit linger":   {options: ConsumerOptions{AckLinger: time.Millisecond}, want: time.Millisecond},
		"no extension":      {options: ConsumerOptions{NoAutoExtend: true}, want: defaultAckLinger},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(100)
				s.ordering = &row.ordering
				began, acked := time.Now(), make(chan time.Duration, 100)
				row.options.Prefetch = 100
				row.options.OnResult = func(*Received, error) { acked <- time.Since(began) }
				r := consume(t, s, row.options, func(_ context.Context, m *Received) error {
					if m.ID.Offset > 0 {
						time.Sleep(time.Second)
					}
					return nil
				})
				if got := <-acked; got != row.want {
					t.Errorf("acknowledged after %v, want %v", got, row.want)
				}
				if err := r.stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Acks that do not coalesce into as few receipts as a claim may carry are sent separately.
func TestScatteredAcksExceedClaim(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(2000)
		r := consume(t, s, ConsumerOptions{MaxMessages: 1000}, func(_ context.Context, m *Received) error {
			if m.ID.Offset%2 == 1 {
				return DeadLetter(errors.New("odd"))
			}
			return nil
		})
		r.until("done", allDone(2000))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	})
}
