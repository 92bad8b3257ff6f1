package client

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestShutdownDuringStartupReturnsAtOnce(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(string, int) fault { return fault{lostBefore: true} }
		r := consume(t, s, ConsumerOptions{}, func(context.Context, *Received) error { return nil })
		time.Sleep(time.Second)
		began := time.Now()
		if err := r.stop(); err != nil || time.Since(began) > 0 {
			t.Errorf("Run returned %v after %v, want nil at once", err, time.Since(began))
		}
		if errs := r.errors(); len(errs) == 0 || !strings.Contains(errs[0].Error(), "http://fake") {
			t.Errorf("OnError received %v, want an error with the address", errs)
		}
	})
}

// With a DrainTimeout, the acks and releases of a shutdown share one deadline, and each message that remains is reported.
func TestShutdownWhileTheServerIsAway(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]fault{"reset": {lostBefore: true}, "no response": {delay: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.visibility = time.Hour
				s.fill(5)
				var away atomic.Bool
				s.faults = func(string, int) fault {
					if away.Load() {
						return outage
					}
					return fault{}
				}
				r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 2, DrainTimeout: time.Minute}, func(context.Context, *Received) error {
					away.Store(true)
					time.Sleep(21 * time.Second)
					return nil
				})
				time.Sleep(time.Second)
				began := time.Now()
				if err := r.stop(); err != nil || time.Since(began) > 20*time.Second+settleGrace {
					t.Errorf("Run returned %v after %v, want nil within %v of the handlers' end", err, time.Since(began), settleGrace)
				}
				if reported := reportedMessages(r.errors()); len(reported) != 5 {
					t.Errorf("%d messages were reported, want 5", len(reported))
				}
			})
		})
	}
}

// With a full queue of acks the handlers cannot finish, so the shutdown must not wait for them to start its deadline.
func TestShutdownWithMoreAcksThanTheQueueHolds(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const messages, drain = 3 * maxSettle, 5 * time.Second
		s := newFake(t)
		s.visibility = time.Hour
		s.throttlePiggybacked = true
		s.fill(messages)
		s.faults = func(op string, _ int) fault { return fault{lostBefore: op == "ack"} }
		var handled atomic.Int64
		options := ConsumerOptions{Parallelism: 100, DrainTimeout: drain}
		r := consume(t, s, options, func(context.Context, *Received) error {
			time.Sleep(time.Millisecond)
			handled.Add(1)
			return nil
		})
		time.Sleep(time.Second)
		if n := handled.Load(); n <= maxSettle || n == messages {
			t.Fatalf("%d of %d messages were handled, want a consumer that is blocked by its acks", n, messages)
		}
		began := time.Now()
		if err := r.stop(); err != nil || time.Since(began) != drain+settleGrace {
			t.Errorf("Run returned %v after %v, want nil after %v", err, time.Since(began), drain+settleGrace)
		}
		if n := len(reportedMessages(r.errors())); n < int(handled.Load()) {
			t.Errorf("%d messages were reported, want all %d that were handled but not acknowledged", n, handled.Load())
		}
	})
}

// Piggybacked acks that wait for room in the queue must not stop the clock of testing/synctest, as waiting for a mutex does.
func TestFullQueueOfAcksLetsSimulatedTimeAdvance(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const messages = 3 * maxSettle
		s := newFake(t)
		s.visibility = time.Hour
		s.fill(messages)
		began := time.Now()
		s.faults = func(op string, _ int) fault {
			return fault{lostBefore: op == "ack" && time.Since(began) < 3*time.Second}
		}
		var handled atomic.Int64
		r := consume(t, s, ConsumerOptions{Parallelism: 100, AckLinger: time.Microsecond}, func(context.Context, *Received) error {
			time.Sleep(time.Duration(1+handled.Add(1)%3) * time.Millisecond)
			return nil
		})
		time.Sleep(2 * time.Second)
		blockedAt := handled.Load()
		time.Sleep(20 * time.Second)
		if err := r.stop(); err != nil || blockedAt >= messages || handled.Load() != messages {
			t.Errorf("got %v after %d and then %d messages, want a blocked consumer that goes on to handle %d", err, blockedAt, handled.Load(), messages)
		}
	})
}

// reportedMessages returns the messages that errs name.
func reportedMessages(errs []error) map[MessageID]bool {
	reported := map[MessageID]bool{}
	for _, err := range errs {
		if e, ok := errors.AsType[*MessageError](err); ok {
			reported[e.ID] = true
		}
	}
	return reported
}

// The stop comes 1 s into a long poll of 20 s.
func TestShutdownLeavesNoPollBehind(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		faults   func(string, int) fault
		took     time.Duration
		requests int // to end the poll
	}{
		"the server ends it":     {requests: 1},
		"the poll is overtaken":  {faults: faultOf("claims", fault{delay: 1100 * time.Millisecond}), requests: 3},
		"another process has it": {faults: faultOf("polls", fault{status: 200, noBody: true, text: `{"ended":false}`}), took: 19 * time.Second, requests: 5},
		"Lambda":                 {faults: faultOf("polls", fault{status: 404, noBody: true}), took: 19 * time.Second, requests: 1},
		"the request is lost":    {faults: faultOf("polls", fault{lostBefore: true}), took: 19 * time.Second, requests: 1},
		"the request hangs":      {faults: faultOf("polls", fault{delay: time.Hour}), took: 19 * time.Second, requests: 1},
		"the poll fails":         {faults: faultOf("claims", fault{lostAfter: true}), requests: 1},
		"the poll hangs":         {faults: faultOf("claims", fault{delay: time.Hour}), took: 19*time.Second + pollGrace, requests: 5},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.faults = row.faults
				r := consume(t, s, ConsumerOptions{Wait: 20 * time.Second}, succeed)
				time.Sleep(time.Second)
				began := time.Now()
				r.mustStop()
				if took := time.Since(began).Round(time.Second); took != row.took || s.count("polls") != row.requests {
					t.Errorf("stopped after %v and %d requests, want %v and %d", took, s.count("polls"), row.took, row.requests)
				}
				if s.count("claims") != 1 || len(r.errors()) > 0 {
					t.Errorf("got %d claims and the errors %v, want one claim and no error", s.count("claims"), r.errors())
				}
			})
		})
	}
}

func TestShutdownAbandonsAHungHandler(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.ordering = Of(OrderingKey)
		s.fill(3)
		r := consume(t, s, ConsumerOptions{DrainTimeout: time.Minute}, func(context.Context, *Received) error {
			time.Sleep(time.Hour)
			return nil
		})
		time.Sleep(time.Second)
		began := time.Now()
		r.mustStop()
		if took, want := time.Since(began), time.Minute+cancelGrace; took != want {
			t.Errorf("stopped after %v, want %v", took, want)
		}
		time.Sleep(time.Hour) // the handler's late return must have no effect
		if errs := r.errors(); len(errs) != 1 || !errors.Is(errs[0], ErrHandlerAbandoned) || len(s.ready) != 2 || s.inFlight != 1 {
			t.Errorf("got the errors %v, %d released and %d in flight, want ErrHandlerAbandoned, 2 and 1", errs, len(s.ready), s.inFlight)
		}
	})
}
