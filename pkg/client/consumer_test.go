package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// runningConsumer is a Consumer.Run in progress.
type runningConsumer struct {
	t        testing.TB
	consumer *Consumer
	cancel   context.CancelFunc
	done     chan error

	mu     sync.Mutex // guards errs
	errs   []error
	server *fakeServer
}

func consume(t testing.TB, s *fakeServer, o ConsumerOptions, handler Handler) *runningConsumer {
	t.Helper()
	return consumeWith(t, s, Options{Token: "secret"}, o, handler)
}

func consumeWith(t testing.TB, s *fakeServer, clientOptions Options, o ConsumerOptions, handler Handler) *runningConsumer {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r := &runningConsumer{t: t, cancel: cancel, done: make(chan error, 1), server: s}
	o.OnError = func(err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.errs = append(r.errs, err)
	}
	c, err := NewConsumer(s.client(clientOptions), "orders", "billing", o)
	if err != nil {
		t.Fatal(err)
	}
	r.consumer = c
	go func() { r.done <- c.Run(ctx, handler) }()
	return r
}

// until waits until the server's state satisfies a condition.
func (r *runningConsumer) until(what string, fits func(s *fakeServer) bool) {
	r.t.Helper()
	for range 20_000 {
		r.server.mu.Lock()
		ok := fits(r.server)
		r.server.mu.Unlock()
		if ok {
			return
		}
		select {
		case err := <-r.done:
			r.t.Fatalf("Run ended with %v", err)
		case <-time.After(50 * time.Millisecond):
		}
	}
	r.t.Fatalf("timed out waiting for: %s; errors %v", what, r.errors())
}

func (r *runningConsumer) errors() []error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.errs)
}

// stop ends the run and returns the error of Run.
func (r *runningConsumer) stop() error {
	r.cancel()
	return <-r.done
}

func allDone(n int) func(*fakeServer) bool {
	return func(s *fakeServer) bool { return len(s.done) == n }
}

// Every message is handled and acknowledged, whatever happens to requests and responses.
func TestConsumerUnderFaults(t *testing.T) {
	t.Parallel()
	pick := func(list ...fault) func(string, int) fault {
		random := randomFaults(t, list...)
		return func(verb string, call int) fault {
			if verb == "billing" { // the subscription's config is requested only once
				return fault{}
			}
			return random(verb, call)
		}
	}
	for name, faults := range map[string]func(string, int) fault{
		"none":      nil,
		"lost":      pick(fault{}, fault{lostBefore: true}, fault{lostAfter: true}),
		"cut":       pick(fault{}, fault{cut: 150}, fault{cut: 400}),
		"rejected":  pick(fault{}, fault{status: 503, code: queue.CodeUnavailable}, fault{status: 429, code: queue.CodeTooManyInFlight, retryAfter: "1"}),
		"slow":      pick(fault{}, fault{delay: 2 * time.Second}),
		"gateway":   pick(fault{}, fault{status: 504, noBody: true}),
		"all of it": pick(fault{}, fault{lostAfter: true}, fault{cut: 300}, fault{delay: time.Second}, fault{status: 503, code: queue.CodeOutcomeUnknown}),
	} {
		for _, atOnce := range []int{20, 1} {
			t.Run(fmt.Sprintf("%s, %d at a time", name, atOnce), func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) { consumeUnderFaults(t, faults, atOnce) })
			})
		}
	}
}

func consumeUnderFaults(t *testing.T, faults func(string, int) fault, atOnce int) {
	const total = 300
	s := newFake(t)
	s.fill(total)
	s.faults, s.visibility = faults, 10*time.Second
	var mu sync.Mutex
	seen := map[string]int{}
	r := consume(t, s, ConsumerOptions{MaxMessages: atOnce, Parallelism: 4}, func(_ context.Context, m *Received) error {
		if string(m.Body) != strconv.FormatUint(uint64(m.ID.Offset), 10) || string(m.Key) != "k" {
			t.Errorf("message %s has body %q", m.ID, m.Body)
		}
		mu.Lock()
		defer mu.Unlock()
		seen[string(m.Body)]++
		return nil
	})
	r.until("all done", allDone(total))
	if err := r.stop(); err != nil {
		t.Error(err)
	}
	if len(seen) != total {
		t.Errorf("%d messages were handled, want %d", len(seen), total)
	}
	if faults == nil {
		for body, n := range seen {
			if n != 1 {
				t.Errorf("message %s was handled %d times", body, n)
			}
		}
		if errs := r.errors(); len(errs) > 0 {
			t.Errorf("errors %v", errs)
		}
	}
}

// The server temporarily rejects some receipts of a request. None of their messages is redelivered.
func TestRejectedReceiptsAreRetried(t *testing.T) {
	t.Parallel()
	for _, atOnce := range []int{20, 1} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(100)
			s.rejectReceipts = true
			r := consume(t, s, ConsumerOptions{MaxMessages: atOnce}, func(_ context.Context, m *Received) error {
				if m.Attempt != 1 {
					t.Errorf("message %s was redelivered", m.ID)
				}
				return nil
			})
			r.until("all done", allDone(100))
			if err := r.stop(); err != nil {
				t.Error(err)
			}
		})
	}
}

// Acks of one claim that finish together are sent as one receipt in one request.
func TestConsumerCoalescesAcks(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(400)
		r := consume(t, s, ConsumerOptions{Prefetch: 100}, func(_ context.Context, m *Received) error {
			// Distinct instants fix the order. Otherwise each handler that the scheduler delays would split a receipt.
			time.Sleep(time.Microsecond + time.Duration(m.ID.Offset))
			return nil
		})
		r.until("all done", allDone(400))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		receipts := 0
		for _, r := range s.acks {
			receipts += len(r)
		}
		// A claim asks for at least 50 messages, so at most 8 claims return some. Acks go with those, with the first empty
		// claim and in one last request. They are consecutive, so only the end of a request or a claim ends a receipt.
		if len(s.acks) > 8+2 || receipts > 8+2+8 {
			t.Errorf("got %d ack requests with %d receipts for 400 messages in 4 or more claims", len(s.acks), receipts)
		}
	})
}

// At most Parallelism handlers run, and at most Parallelism + Prefetch messages are claimed.
func TestConsumerRespectsParallelismAndPrefetch(t *testing.T) {
	t.Parallel()
	for _, row := range []struct{ parallelism, prefetch, bound int }{{1, -1, 1}, {3, 2, 5}, {8, 30, 38}} {
		t.Run(fmt.Sprint(row), func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(100)
				var running, most atomic.Int32
				unblock := make(chan struct{})
				r := consume(t, s, ConsumerOptions{Parallelism: row.parallelism, Prefetch: row.prefetch}, func(context.Context, *Received) error {
					n := running.Add(1)
					defer running.Add(-1)
					for m := most.Load(); n > m && !most.CompareAndSwap(m, n); m = most.Load() {
						continue
					}
					<-unblock
					return nil
				})
				time.Sleep(5 * time.Second)
				s.mu.Lock()
				held := s.inFlight
				s.mu.Unlock()
				if held != row.bound || int(running.Load()) != row.parallelism {
					t.Errorf("%d messages held, %d handlers, want %d and %d", held, running.Load(), row.bound, row.parallelism)
				}
				close(unblock)
				r.until("all done", allDone(100))
				if int(most.Load()) != row.parallelism {
					t.Errorf("%d handlers at once, want %d", most.Load(), row.parallelism)
				}
				if err := r.stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestConsumerReleases(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("ü", 400)
	for name, row := range map[string]struct {
		handler func() error
		want    wire.ReleaseRequest
		report  error
	}{
		"error":       {func() error { return errors.New("no\nluck") }, wire.ReleaseRequest{Reason: "no luck", Delay: Of(1.0)}, nil},
		"long error":  {func() error { return errors.New(long) }, wire.ReleaseRequest{Reason: long[:wire.MaxReasonBytes], Delay: Of(1.0)}, nil},
		"retry after": {func() error { return RetryAfter(90*time.Second, errors.New("later")) }, wire.ReleaseRequest{Reason: "later", Delay: Of(90.0)}, nil},
		"dead letter": {func() error { return fmt.Errorf("wrapped: %w", DeadLetter(errors.New("never"))) }, wire.ReleaseRequest{Reason: "never", DeadLetter: true}, nil},
		"panic":       {func() error { panic("boom") }, wire.ReleaseRequest{Reason: "handler panicked: boom", Delay: Of(1.0)}, new(PanicError)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				began := time.Now()
				r := consume(t, s, ConsumerOptions{}, func(_ context.Context, m *Received) error {
					if m.Attempt == 1 {
						return row.handler()
					}
					return nil
				})
				r.until("done", allDone(1))
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if len(s.releases) != 1 {
					t.Fatalf("%d releases, want 1", len(s.releases))
				}
				got := s.releases[0]
				if got.Reason != row.want.Reason || got.DeadLetter != row.want.DeadLetter || got.CountDelivery != nil ||
					(got.Delay == nil) != (row.want.Delay == nil) || got.Delay != nil && *got.Delay != *row.want.Delay {
					t.Errorf("released with %+v, want %+v", got, row.want)
				}
				if row.want.Delay != nil && time.Since(began).Seconds() < *row.want.Delay {
					t.Errorf("redelivered after %v", time.Since(began))
				}
				var of *MessageError
				if errs := r.errors(); len(errs) != 1 || !errors.As(errs[0], &of) {
					t.Errorf("got errors %v, want one *MessageError", errs)
				}
				var p *PanicError
				if row.report != nil && (!errors.As(r.errors()[0], &p) || len(p.Stack) == 0) {
					t.Errorf("errors %v, want a panic with its stack", r.errors())
				}
			})
		})
	}
}

// A message may be handled, or wait for a handler, for many times the visibility timeout, even if every second request
// fails or hangs.
func TestConsumerExtendsClaims(t *testing.T) {
	t.Parallel()
	for name, bad := range map[string]fault{"rejected": {status: 503, code: queue.CodeUnavailable}, "hangs": {delay: time.Hour}} {
		t.Run(name, func(t *testing.T) { consumerExtends(t, bad) })
	}
}

func consumerExtends(t *testing.T, bad fault) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(4)
		s.visibility = 10 * time.Second
		s.faults = func(verb string, n int) fault {
			if verb == "extend" && n%2 == 1 {
				return bad
			}
			return fault{}
		}
		r := consume(t, s, ConsumerOptions{Parallelism: 1, Prefetch: 10}, func(ctx context.Context, m *Received) error {
			if m.Attempt != 1 {
				t.Errorf("message %s was redelivered", m.ID)
			}
			return wait(ctx, time.Minute)
		})
		r.until("all done", allDone(4))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		// In 4 minutes, the claim is extended at least once per visibility timeout, and at most twice. If an ack
		// overtakes an extension of several messages, the client resends that extension. This can happen for three of the four acks.
		if s.extended < 24 || s.extended > 48+3 {
			t.Errorf("got %d extensions in 4 minutes, want about one every 5 s", s.extended)
		}
	})
}

// wait simulates a handler that works for d.
func wait(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// When a claim is lost, the handler's context ends and the message is not settled.
func TestConsumerLosesClaim(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		options ConsumerOptions
		faults  func(string, int) fault
		steal   bool
		after   time.Duration
	}{
		"stolen":        {steal: true, after: 5 * time.Second},
		"not extended":  {options: ConsumerOptions{NoAutoExtend: true}, after: 10 * time.Second},
		"server silent": {faults: func(verb string, _ int) fault { return fault{lostBefore: verb == "extend"} }, after: 10 * time.Second},
		"silent after a late response": {faults: func(verb string, n int) fault { // the late response is to an extension sent after 5 s
			if verb == "extend" && n == 0 {
				return fault{late: 2 * time.Second}
			}
			return fault{lostBefore: verb == "extend"}
		}, after: 15 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				s.visibility, s.faults = 10*time.Second, row.faults
				lost, checked := make(chan time.Duration, 1), make(chan struct{})
				began := time.Now()
				r := consume(t, s, row.options, func(ctx context.Context, m *Received) error {
					if m.Attempt > 1 {
						<-checked // its ack must not be mistaken for one of the lost delivery
						return nil
					}
					if row.steal {
						s.mu.Lock()
						s.claimed[0].id[5]++
						s.mu.Unlock()
					}
					err := wait(ctx, time.Hour)
					if !errors.Is(err, ErrClaimLost) {
						t.Errorf("the handler's context ended with %v", err)
					}
					lost <- time.Since(began)
					return err
				})
				if took := <-lost; took < row.after || took > row.after+time.Second {
					t.Errorf("the claim was known to be lost after %v, want %v", took, row.after)
				}
				synctest.Wait()
				if len(s.acks)+len(s.releases) != 0 {
					t.Errorf("a lost message was settled: %v %v", s.acks, s.releases)
				}
				close(checked)
				r.until("done", allDone(1))
				if err := r.stop(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// On shutdown, running handlers finish and are acknowledged, and waiting messages are released uncounted.
func TestConsumerDrains(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		work, timeout, want time.Duration
		acked, released     int
	}{
		"in time":     {work: 20 * time.Second, timeout: 30 * time.Second, want: 19 * time.Second, acked: 2, released: 8},
		"out of time": {work: time.Hour, timeout: 30 * time.Second, want: 30 * time.Second, acked: 0, released: 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(10)
				r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 2, DrainTimeout: row.timeout}, func(ctx context.Context, _ *Received) error {
					return wait(ctx, row.work)
				})
				time.Sleep(time.Second)
				began := time.Now()
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if took := time.Since(began).Round(100 * time.Millisecond); took != row.want {
					t.Errorf("drained in %v, want %v", took, row.want)
				}
				released := 0
				for _, r := range s.releases {
					if r.CountDelivery == nil || *r.CountDelivery {
						t.Errorf("released with %+v, want it uncounted", r)
					}
					for _, text := range r.Receipts {
						receipt, err := queue.ParseReceipt(text)
						if err != nil {
							t.Fatal(err)
						}
						released += int(receipt.Hi - receipt.Lo)
					}
				}
				if len(s.done) != row.acked || released != row.released || s.inFlight != 0 {
					t.Errorf("%d acked, %d released, %d left in flight, want %d, %d, 0", len(s.done), released, s.inFlight, row.acked, row.released)
				}
			})
		})
	}
}

// A reason in a release would replace the one that the server has stored. At the stop, one message that has failed
// before is in a handler that gets interrupted, and another one is still waiting.
func TestConsumerStopKeepsFailureReasons(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(2)
		r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 1, DrainTimeout: time.Second}, func(ctx context.Context, m *Received) error {
			if m.Attempt == 1 {
				return RetryAfter(0, errors.New("no such customer"))
			}
			return wait(ctx, time.Hour)
		})
		time.Sleep(5 * time.Second)
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		uncounted := 0
		for _, release := range s.releases {
			if release.CountDelivery == nil {
				continue
			}
			uncounted++
			if release.Reason != "" && release.Reason != queue.ReasonInterrupted {
				t.Errorf("the stop released a message with the reason %q, want one that keeps the last failure", release.Reason)
			}
		}
		if uncounted == 0 {
			t.Error("the stop released no message")
		}
	})
}

// If a claim is granted while the run is stopping, its messages are released.
func TestConsumerStopsDuringClaim(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = faultOf("polls", fault{status: 404, code: queue.CodeRouteNotFound})
		r := consume(t, s, ConsumerOptions{}, func(context.Context, *Received) error {
			t.Error("a handler started after the run was stopped")
			return nil
		})
		time.Sleep(time.Second)
		r.cancel()
		synctest.Wait()
		s.mu.Lock()
		s.fill(3) // the long poll is still open and takes them
		s.mu.Unlock()
		began := time.Now()
		if err := <-r.done; err != nil || time.Since(began) > time.Second {
			t.Errorf("Run ended with %v after %v", err, time.Since(began))
		}
		if s.next != 3 || s.inFlight != 0 || len(s.ready) != 3 {
			t.Errorf("%d claimed, %d in flight, %d released, want 3, 0, 3", s.next, s.inFlight, len(s.ready))
		}
	})
}

// The messages that a stopping run releases must not go to its own long poll, whose response it may never read.
func TestShutdownReleasesAfterTheLastClaim(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		s.faults = faultOf("claims", fault{late: 400 * time.Millisecond})
		finish := make(chan struct{})
		r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 1}, func(context.Context, *Received) error { <-finish; return nil })
		time.Sleep(time.Second)
		r.cancel()
		close(finish)
		if err := <-r.done; err != nil {
			t.Error(err)
		}
		if len(s.done) != 1 || len(s.ready) != 9 || s.inFlight != 0 {
			t.Errorf("%d acked, %d released, %d left in flight, want 1, 9, 0", len(s.done), len(s.ready), s.inFlight)
		}
	})
}

func TestConsumerEndsOnPermanentErrors(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		verb string
		code queue.Code
		want error
	}{
		"no subscription at the start": {"billing", queue.CodeSubscriptionNotFound, ErrSubscriptionNotFound},
		"no subscription any more":     {"claims", queue.CodeSubscriptionNotFound, ErrSubscriptionNotFound},
		"no rights":                    {"claims", queue.CodeUnauthorized, ErrUnauthorized},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(5)
				s.faults = func(verb string, n int) fault {
					if verb == row.verb && (n > 0 || verb == "billing") {
						return fault{status: row.code.Status(), code: row.code}
					}
					return fault{}
				}
				r := consume(t, s, ConsumerOptions{}, func(context.Context, *Received) error { return nil })
				if err := <-r.done; !errors.Is(err, row.want) {
					t.Errorf("Run returned %v, want %v", err, row.want)
				}
				if s.inFlight != 0 {
					t.Errorf("%d messages of the first claim were neither acked nor released", s.inFlight)
				}
				r.cancel()
			})
		})
	}
}

// An outage that is shorter than the visibility timeout causes no redelivery.
func TestShortOutageCausesNoRedelivery(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(20)
		began := time.Now()
		s.faults = func(string, int) fault {
			away := time.Since(began) > time.Second && time.Since(began) < 12*time.Second
			return fault{lostBefore: away}
		}
		r := consume(t, s, ConsumerOptions{Parallelism: 2}, func(ctx context.Context, m *Received) error {
			if m.Attempt != 1 {
				t.Errorf("message %s was redelivered", m.ID)
			}
			return wait(ctx, 700*time.Millisecond)
		})
		r.until("all done", allDone(20))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
	})
}

// An idle consumer does not poll in a tight loop.
func TestIdleConsumerBacksOff(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		wait        time.Duration
		least, most int
	}{
		// After one short poll each poll takes 10 s, and the seventh starts as the minute ends.
		"long poll": {0, 1 + 6, 1 + 7},
		// The delay doubles 13 times from 1 ms, which takes 8.2 s, and then stays at 5 s. Jitter reduces it by up to half.
		"no wait": {-1, 1 + 13 + 10, 1 + 13 + 22},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				r := consume(t, s, ConsumerOptions{Wait: row.wait}, nil)
				time.Sleep(time.Minute)
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if n := s.count("claims"); n < row.least || n > row.most {
					t.Errorf("%d claims in an idle minute, want %d to %d", n, row.least, row.most)
				}
			})
		})
	}
}

func TestConsumerByReference(t *testing.T) {
	t.Parallel()
	for name, below := range map[string]int64{"fetched": 0, "opened": -1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(50)
				s.byRef = true
				s.faults = func(verb string, n int) fault { return fault{lostAfter: verb == "get" && n%2 == 0} }
				r := consume(t, s, ConsumerOptions{ByReference: true, FetchBelow: below}, func(ctx context.Context, m *Received) error {
					if (m.Body == nil) != (below < 0) {
						t.Errorf("message %s has body %q", m.ID, m.Body)
					}
					body, err := m.Open(ctx)
					if err != nil {
						return err
					}
					got, err := io.ReadAll(body)
					if err != nil || string(got) != strconv.FormatUint(uint64(m.ID.Offset), 10) {
						t.Errorf("message %s has %q, %v", m.ID, got, err)
					}
					return body.Close()
				})
				r.until("all done", allDone(50))
				if err := r.stop(); err != nil {
					t.Error(err)
				}
				if n := s.count("get"); n > 8 {
					t.Errorf("got %d body requests for a few claims, want each run fetched once", n)
				}
			})
		})
	}
}

// A damaged message does not affect the other messages of its batch.
func TestConsumerIsolatesDamagedMessage(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		s.corrupt[0] = true // damages the last record of the frame that starts there, once
		r := consume(t, s, ConsumerOptions{}, func(context.Context, *Received) error { return nil })
		r.until("all done", allDone(10))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		if len(s.releases) == 0 || !strings.Contains(s.releases[0].Reason, "checksum") {
			t.Errorf("releases %+v, want one that names the checksum", s.releases)
		}
	})
}

func TestClaimSurvivesALongPollThatOutlastsTheVisibilityTimeout(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.visibility = 2 * time.Second
		r := consume(t, s, ConsumerOptions{}, func(ctx context.Context, _ *Received) error { return wait(ctx, time.Second) })
		time.Sleep(5 * time.Second)
		s.mu.Lock()
		s.fill(1)
		s.mu.Unlock()
		time.Sleep(3 * time.Second)
		if err := r.stop(); err != nil || len(r.errors()) > 0 || len(s.done) != 1 {
			t.Errorf("Run returned %v with errors %v and %d messages done, want no error and 1", err, r.errors(), len(s.done))
		}
	})
}
