package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// results collects the arguments of OnResult, by offset.
type results struct {
	mu  sync.Mutex // guards got
	got map[queue.Offset][]error
}

func (r *results) add(m *Received, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.got == nil {
		r.got = map[queue.Offset][]error{}
	}
	r.got[m.ID.Offset] = append(r.got[m.ID.Offset], err)
}

// acked counts the acknowledged messages.
func (r *results) acked() (n int) {
	for _, errs := range r.got {
		if errs[len(errs)-1] == nil {
			n++
		}
	}
	return n
}

// Exactly Limit messages are claimed and handled, whether or not their handlers succeed.
func TestRunLimit(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		limit    int64
		ordering string
		fail     queue.Offset // fails once
		handled  int
	}{
		"fewer than a claim":      {limit: 3, fail: 99, handled: 3},
		"several claims":          {limit: 25, fail: 99, handled: 25},
		"a failure counts":        {limit: 3, fail: 1, handled: 3},
		"what goes back does not": {limit: 12, ordering: OrderingKey, fail: 1, handled: 12},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(40)
				s.ordering = Of(row.ordering)
				var mu sync.Mutex
				handled := 0
				// The fake counts a message that waits for its backoff as in flight.
				o := ConsumerOptions{Limit: row.limit, MaxMessages: 10, Parallelism: 4, NoDefaultBackoff: true}
				r := consume(t, s, o, func(_ context.Context, m *Received) error {
					mu.Lock()
					defer mu.Unlock()
					handled++
					if m.ID.Offset == row.fail && m.Attempt == 1 {
						return errors.New("not now")
					}
					return nil
				})
				if err := <-r.done; err != nil {
					t.Error(err)
				}
				if handled != row.handled || s.inFlight != 0 {
					t.Errorf("%d messages handled, want %d; %d left in flight", handled, row.handled, s.inFlight)
				}
				if row.ordering == "" && int64(s.next) != row.limit {
					t.Errorf("%d messages claimed, want %d", s.next, row.limit)
				}
			})
		})
	}
}

// Run returns soon after all messages are done, including those that are released or produced while handlers run.
func TestRunStopsWhenEmpty(t *testing.T) {
	t.Parallel()
	for _, poll := range []time.Duration{-1, 500 * time.Millisecond} {
		for _, ordering := range []string{OrderingNone, OrderingKey} {
			t.Run(fmt.Sprint(poll, ordering), func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) {
					s := newFake(t)
					s.fill(30)
					s.ordering = &ordering
					began := time.Now()
					r := consume(t, s, ConsumerOptions{StopWhenEmpty: true, Wait: poll, Parallelism: 2}, func(ctx context.Context, m *Received) error {
						if m.ID.Offset == 29 && m.Attempt == 1 {
							_ = wait(ctx, 20*time.Second)
							s.mu.Lock()
							s.fill(5)
							s.mu.Unlock()
							return errors.New("again")
						}
						return nil
					})
					if err := <-r.done; err != nil {
						t.Error(err)
					}
					if len(s.done) != 35 || time.Since(began) > 23*time.Second {
						t.Errorf("%d messages done after %v, want 35 after 21 s", len(s.done), time.Since(began))
					}
				})
			})
		}
	}
}

// Run survives an outage at startup or later, for up to OutageTimeout.
func TestRunSurvivesOutage(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		from, to, limit time.Duration
		ends            bool
	}{
		"at the start":            {0, 10 * time.Minute, 0, false},
		"later":                   {time.Second, 10 * time.Minute, 0, false},
		"at the start, in time":   {0, 20 * time.Second, 30 * time.Second, false},
		"at the start, for long":  {0, time.Hour, 30 * time.Second, true},
		"in the middle, in time":  {time.Second, 20 * time.Second, 30 * time.Second, false},
		"in the middle, for long": {time.Second, time.Hour, 30 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(20)
				began := time.Now()
				s.faults = func(string, int) fault {
					return fault{lostBefore: time.Since(began) >= row.from && time.Since(began) < row.to}
				}
				r := consume(t, s, ConsumerOptions{OutageTimeout: row.limit, Parallelism: 1, Prefetch: -1}, func(ctx context.Context, _ *Received) error {
					return wait(ctx, 100*time.Millisecond)
				})
				if !row.ends {
					r.until("all done", allDone(20))
					if err := r.stop(); err != nil {
						t.Error(err)
					}
					return
				}
				err := <-r.done
				if took := time.Since(began); !queue.Is(err, queue.KindOutcomeUnknown) || took < row.limit || took > 2*row.limit {
					t.Errorf("Run returned %v after %v", err, took)
				}
			})
		})
	}
}

// No message is acknowledged before BeforeAck succeeds. If it fails, the messages are released uncounted.
func TestAcksWaitForBeforeAck(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(100)
		var mu sync.Mutex
		handled, written, calls := 0, 0, 0
		broken := errors.New("nobody reads")
		var reported results
		r := consume(t, s, ConsumerOptions{MaxMessages: 10, Prefetch: 10, Parallelism: 1, OnResult: reported.add, BeforeAck: func() error {
			mu.Lock()
			defer mu.Unlock()
			s.mu.Lock()
			defer s.mu.Unlock()
			if len(s.done) > written {
				t.Errorf("%d messages are acked, of which %d were written", len(s.done), written)
			}
			calls++
			if calls == 4 {
				return broken
			}
			written = handled
			return nil
		}}, func(ctx context.Context, _ *Received) error {
			mu.Lock()
			handled++
			mu.Unlock()
			return wait(ctx, time.Millisecond)
		})
		if err := <-r.done; !errors.Is(err, broken) {
			t.Errorf("Run returned %v, want the error of BeforeAck", err)
		}
		if len(s.done) > written || len(s.done) == 0 || reported.acked() != len(s.done) || s.inFlight != 0 {
			t.Errorf("%d acked, %d written, %d reported, %d left in flight", len(s.done), written, reported.acked(), s.inFlight)
		}
		for _, release := range s.releases {
			if release.CountDelivery == nil || *release.CountDelivery {
				t.Errorf("released with %+v, want it uncounted", release)
			}
		}
	})
}

// Stop ends the run and keeps earlier acks, and the released messages do not lose a delivery.
func TestStopEndsRunWithoutCountingDeliveries(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(20)
		handled, broken := 0, errors.New("nobody reads")
		r := consume(t, s, ConsumerOptions{Prefetch: 100, Parallelism: 1}, func(context.Context, *Received) error {
			handled++
			if handled == 6 {
				return RetryAfter(time.Minute, Stop(broken))
			}
			return nil
		})
		if err := <-r.done; !errors.Is(err, broken) {
			t.Errorf("Run returned %v, want the error passed to Stop", err)
		}
		if handled != 6 || len(s.done) != 5 || s.inFlight != 0 || len(s.releases) == 0 {
			t.Errorf("%d handled, %d acked, %d left in flight, %d releases", handled, len(s.done), s.inFlight, len(s.releases))
		}
		for _, release := range s.releases {
			if release.CountDelivery == nil || *release.CountDelivery {
				t.Errorf("released with %+v, want it uncounted", release)
			}
		}
	})
}

// OnResult is called once per delivery of each handled message, with its outcome.
func TestOnResultIsCalledOncePerDelivery(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		s.corrupt[0] = true // damages the last record, once
		failed := errors.New("no luck")
		var reported results
		r := consume(t, s, ConsumerOptions{Prefetch: 100, OnResult: reported.add, StopWhenEmpty: true, Wait: time.Second}, func(_ context.Context, m *Received) error {
			if m.ID.Offset == 3 && m.Attempt == 1 {
				return failed
			}
			return nil
		})
		if err := <-r.done; err != nil {
			t.Error(err)
		}
		for offset := range queue.Offset(10) {
			errs := reported.got[offset]
			want := 1
			if offset == 3 || offset == 9 {
				want = 2
			}
			if len(errs) != want || errs[want-1] != nil || offset == 3 && !errors.Is(errs[0], failed) || offset == 9 && !queue.Is(errs[0], queue.KindCorrupt) {
				t.Errorf("message %d: %v", offset, errs)
			}
		}
	})
}

// With NoAck, handled messages stay claimed, and are redelivered when the claim expires.
func TestNoAckLeavesMessagesClaimed(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		s.visibility = 10 * time.Second
		var reported results
		r := consume(t, s, ConsumerOptions{NoAck: true, OnResult: reported.add, StopWhenEmpty: true, Wait: time.Second}, func(context.Context, *Received) error { return nil })
		if err := <-r.done; err != nil {
			t.Error(err)
		}
		if len(s.acks)+len(s.releases)+s.extended != 0 || reported.acked() != 10 || s.inFlight != 10 {
			t.Errorf("%d acks, %d releases, %d extensions; %d reported, %d in flight", len(s.acks), len(s.releases), s.extended, reported.acked(), s.inFlight)
		}
	})
}

// If the consumer's own messages reach the in-flight limit, that is not an error and does not slow it down.
func TestOwnInFlightLimitIsNotAnError(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(100)
		s.faults = func(verb string, _ int) fault {
			s.mu.Lock()
			defer s.mu.Unlock()
			if verb == "claims" && s.inFlight > 0 {
				return fault{status: 429, code: queue.CodeTooManyInFlight, retryAfter: "1"}
			}
			return fault{}
		}
		began := time.Now()
		r := consume(t, s, ConsumerOptions{MaxMessages: 5}, func(ctx context.Context, _ *Received) error { return wait(ctx, 10*time.Millisecond) })
		r.until("all done", allDone(100))
		if err := r.stop(); err != nil || len(r.errors()) > 0 || time.Since(began) > 3*time.Second {
			t.Errorf("%v, errors %v, after %v", err, r.errors(), time.Since(began))
		}
	})
}

// Consecutive receipts are sent as one, and a lost claim on one message does not affect the others.
func TestReceiptsAreCoalesced(t *testing.T) {
	t.Parallel()
	s := newFake(t)
	s.fill(100)
	c := s.client(Options{})
	messages, err := c.Claim(t.Context(), "orders", "billing", ClaimOptions{MaxMessages: 100, VisibilityTimeout: time.Minute})
	if err != nil || len(messages) != 100 {
		t.Fatal(len(messages), err)
	}
	var receipts []Receipt
	for _, m := range messages {
		receipts = append(receipts, m.Receipt)
	}
	slices.Reverse(receipts) // the order of the receipts does not matter
	s.claimed[30].id[7]++    // another consumer has claimed it
	errs, err := c.Ack(t.Context(), "orders", "billing", receipts)
	if err != nil || len(errs) != 100 {
		t.Fatal(errs, err)
	}
	for i, err := range errs {
		if lost := receipts[i].Lo == 30; lost != errors.Is(err, ErrClaimLost) || !lost && err != nil {
			t.Errorf("message %d: %v", receipts[i].Lo, err)
		}
	}
	if len(s.done) != 99 || len(s.acks) != 2 || len(s.acks[0]) != 1 {
		t.Errorf("%d acked by %d requests, the first with %d receipts", len(s.done), len(s.acks), len(s.acks[0]))
	}
	if _, err := c.Ack(t.Context(), "orders", "billing", nil); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("no receipts: %v", err)
	}
}

// With ByReference no body passes through the server, and an outage loses no message.
func TestProducerByReference(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		began := time.Now()
		s.faults = func(string, int) fault { return fault{lostBefore: time.Since(began) < time.Minute} }
		var reported atomic.Int64
		p := newTestProducer(t, s, ProducerOptions{ByReference: true})
		p.OnRetry(func(error) { reported.Add(1) })
		for i := range 1000 {
			if _, err := p.Send(t.Context(), Message{Key: fmt.Appendf(nil, "%d", i%3), Body: []byte(strings.Repeat("x", i))}); err != nil {
				t.Fatal(err)
			}
		}
		closeProducer(t, p)
		if n := len(s.bodies()); n != 1000 || s.count("messages") != 0 {
			t.Errorf("%d messages stored, %d requests with bodies", n, s.count("messages"))
		}
		if reported.Load() == 0 {
			t.Error("OnRetry was not called during the outage")
		}
	})
}

// With TryOnce, a message that always fails is handled once however often it is redelivered, and the run ends.
// Redelivered messages are released uncounted, and keep the reason of their failure.
func TestTryOnceHandlesFailedMessagesOnce(t *testing.T) {
	t.Parallel()
	for name, delay := range map[string]time.Duration{"at once": 0, "in the middle": 100 * time.Millisecond, "later": time.Hour} {
		for _, atOnce := range [][2]int{{1, 1}, {2, 1}, {20, 20}} { // messages and handlers
			t.Run(fmt.Sprint(name, atOnce), func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) {
					s := newFake(t)
					s.fill(200)
					s.visibility = 10 * time.Second
					s.faults = func(verb string, _ int) fault { // delay claim responses, so that they arrive after concurrent acks
						if verb == "claims" {
							return fault{delay: 50 * time.Millisecond}
						}
						return fault{}
					}
					var reported results
					o := ConsumerOptions{TryOnce: true, StopWhenEmpty: true, Wait: time.Second, MaxMessages: atOnce[0], Parallelism: atOnce[1], Prefetch: -1, OnResult: reported.add}
					r := consume(t, s, o, func(ctx context.Context, m *Received) error {
						_ = wait(ctx, 500*time.Millisecond)
						if m.ID.Offset%10 == 3 {
							return RetryAfter(delay, errors.New("never"))
						}
						return nil
					})
					select {
					case err := <-r.done:
						if err != nil {
							t.Error(err)
						}
					case <-time.After(30 * time.Minute):
						t.Error("Run did not return")
						_ = r.stop()
					}
					for offset, errs := range reported.got {
						if len(errs) != 1 {
							t.Errorf("message %d was handled %d times", offset, len(errs))
						}
					}
					waiting := 0 // waiting to be redelivered
					if delay == time.Hour {
						waiting = 20
					}
					if len(s.done) != 180 || s.inFlight != waiting || len(s.ready) != 20-waiting {
						t.Errorf("%d done, %d in flight, %d ready", len(s.done), s.inFlight, len(s.ready))
					}
					uncounted := 0
					for _, release := range s.releases {
						want := "never"
						if release.CountDelivery != nil {
							uncounted += len(release.Receipts)
							want = "" // the server keeps the handler's reason
						}
						if release.Reason != want {
							t.Errorf("got a release with the reason %q, want %q", release.Reason, want)
						}
					}
					if uncounted != 20-waiting {
						t.Errorf("%d messages were released uncounted, want %d", uncounted, 20-waiting)
					}
				})
			})
		}
	}
}

// After an outage, all parallel claims resume promptly rather than one after another.
func TestParallelClaimsResumeAfterOutage(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const outage = time.Minute
		s := newFake(t)
		s.fill(8)
		began := time.Now()
		s.faults = func(verb string, _ int) fault {
			return fault{lostBefore: verb == "claims" && time.Since(began) < outage}
		}
		var last atomic.Int64
		r := consume(t, s, ConsumerOptions{Claims: 8, Parallelism: 8, MaxMessages: 1, Prefetch: -1}, func(ctx context.Context, _ *Received) error {
			last.Store(int64(time.Since(began)))
			return wait(ctx, time.Minute)
		})
		r.until("all done", allDone(8))
		if err := r.stop(); err != nil {
			t.Error(err)
		}
		if late := time.Duration(last.Load()) - outage; late > 2*defaultMaxDelay {
			t.Errorf("the last claim came %v after the outage", late)
		}
	})
}

// Whatever prevents a message from being acknowledged, OnResult reports the reason once.
func TestOnResultReportsEveryKindOfFailure(t *testing.T) {
	t.Parallel()
	steal := func(s *fakeServer) { // another consumer has claimed the message
		s.mu.Lock()
		defer s.mu.Unlock()
		s.claimed[0].id[5]++
	}
	for name, row := range map[string]struct {
		server func(*fakeServer)
		handle func(context.Context, *fakeServer) error
		want   error
	}{
		"handler fails":     {handle: func(context.Context, *fakeServer) error { return errHandlerFailed }, want: errHandlerFailed},
		"later":             {handle: func(context.Context, *fakeServer) error { return RetryAfter(time.Hour, errHandlerFailed) }, want: errHandlerFailed},
		"never":             {handle: func(context.Context, *fakeServer) error { return DeadLetter(errHandlerFailed) }, want: errHandlerFailed},
		"handler panics":    {handle: func(context.Context, *fakeServer) error { panic(errHandlerFailed) }},
		"damaged":           {server: func(s *fakeServer) { s.corrupt[0] = true }},
		"body is gone":      {server: func(s *fakeServer) { s.byRef = true; s.faults = faultOf("get", fault{status: 404, noBody: true}) }},
		"claim lost before": {handle: func(ctx context.Context, s *fakeServer) error { steal(s); return wait(ctx, time.Hour) }, want: ErrClaimLost},
		"claim lost after":  {handle: func(_ context.Context, s *fakeServer) error { steal(s); return nil }, want: ErrClaimLost},
		"no ack gets there": {server: func(s *fakeServer) {
			s.faults = func(verb string, n int) fault {
				return fault{lostBefore: verb == "ack" || verb == "extend" || verb == "claims" && n > 0}
			}
		}},
		"ack is rejected": {server: func(s *fakeServer) {
			s.faults = func(verb string, n int) fault {
				if verb == "ack" || verb == "claims" && n > 0 {
					return fault{status: 403, code: queue.CodeForbidden}
				}
				return fault{}
			}
		}, want: ErrForbidden},
	} {
		for _, atOnce := range []int{1, 10} { // with piggybacked acks, and with separate ones
			t.Run(fmt.Sprint(name, atOnce), func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) {
					s := newFake(t)
					s.fill(1)
					if row.server != nil {
						row.server(s)
					}
					var reported results
					began := time.Now()
					o := ConsumerOptions{MaxMessages: atOnce, Limit: 1, OutageTimeout: time.Hour, OnResult: func(m *Received, err error) {
						reported.add(m, err)
						if took := time.Since(began); took > s.visibility+time.Second { // by then another consumer may have the message
							t.Errorf("reported after %v", took)
						}
					}}
					r := consume(t, s, o, func(ctx context.Context, _ *Received) error {
						if row.handle == nil {
							return nil
						}
						return row.handle(ctx, s)
					})
					if err := <-r.done; err != nil && !errors.Is(err, row.want) {
						t.Error(err)
					}
					if got := reported.got[0]; len(got) != 1 || got[0] == nil || row.want != nil && !errors.Is(got[0], row.want) {
						t.Errorf("OnResult got %v, want %v", got, row.want)
					}
				})
			})
		}
	}
}

// Parked messages do not count as unsettled, either while they are held or after their claim is lost.
func TestParkedMessagesDoNotCountAsUnsettled(t *testing.T) {
	t.Parallel()
	h := &leases{visibility: time.Hour}
	want := func(what string, want bool) {
		t.Helper()
		if got := h.hasUnsettled(); got != want {
			t.Errorf("%s: hasUnsettled() = %v", what, got)
		}
	}
	ds := h.add([]*Received{{}, {}, {}}, time.Now())
	h.park(ds[0])
	h.park(ds[1])
	want("two kept, one not", true)
	h.settle(ds[2], false)
	want("two kept", false)
	h.settle(ds[0], true)
	h.mu.Lock()
	h.lose(ds[1])
	h.mu.Unlock()
	want("none", false)
	h.add([]*Received{{}}, time.Now())
	want("another", true)
}

var errHandlerFailed = errors.New("no luck")

func faultOf(verb string, f fault) func(string, int) fault {
	return func(v string, _ int) fault {
		if v == verb {
			return f
		}
		return fault{}
	}
}

// The claim that is sent while the only handler runs has no free slot. It returns empty when that handler's message is long settled.
func TestRunDoesNotStopAtAnEmptyClaimWithoutAFreeSlot(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(3)
		s.keyInterval = "0.1"
		consume(t, s, ConsumerOptions{StopWhenEmpty: true, Wait: 10 * time.Second, Parallelism: 1, Prefetch: 1}, sleeps(time.Second)).finish()
		if len(s.done) != 3 {
			t.Errorf("the run has stopped after %d of 3 messages", len(s.done))
		}
	})
}
