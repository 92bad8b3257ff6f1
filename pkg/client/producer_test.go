package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func newTestProducer(t testing.TB, s *fakeServer, o ProducerOptions) *Producer {
	t.Helper()
	p, err := NewProducer(s.client(Options{Token: "secret"}), "orders", o)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func closeProducer(t testing.TB, p *Producer) {
	t.Helper()
	if err := p.Close(t.Context()); err != nil {
		t.Errorf("close: %v", err)
	}
}

// Whatever happens to requests and responses, each message is stored before Flush returns: once, in the order of its
// key, and under the id in its result.
func TestProducerUnderFaults(t *testing.T) {
	t.Parallel()
	every := func(n int, f fault) func(string, int) fault {
		return func(_ string, r int) fault {
			if r%n == 0 {
				return f
			}
			return fault{}
		}
	}
	for name, faults := range map[string]func(string, int) fault{
		"none":                   nil,
		"request lost":           every(2, fault{lostBefore: true}),
		"response lost":          every(2, fault{lostAfter: true}),
		"response truncated":     every(2, fault{cut: 3}),
		"outcome unknown":        every(2, fault{status: 503, code: queue.CodeOutcomeUnknown}),
		"gateway error":          every(2, fault{status: 502, noBody: true}),
		"throttled":              every(2, fault{status: 429, code: queue.CodeThrottled, retryAfter: "2"}),
		"slow":                   every(1, fault{delay: 200 * time.Millisecond}),
		"slower than an attempt": every(3, fault{delay: time.Minute}),
		"second half throttled":  every(2, fault{rejectHalf: true}),
		"all of these": randomFaults(t,
			fault{},
			fault{lostBefore: true},
			fault{lostAfter: true},
			fault{cut: 9},
			fault{status: 503, code: queue.CodeUnavailable},
			fault{rejectHalf: true},
			fault{rejectHalf: true, lostAfter: true},
			fault{delay: 50 * time.Millisecond},
		),
	} {
		for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
			t.Run(name+"/"+codec.String(), func(t *testing.T) {
				t.Parallel()
				faketime.Test(t, func(t *testing.T) {
					s := newFake(t)
					s.faults = faults
					p := newTestProducer(t, s, ProducerOptions{MaxBatchMessages: 40, Codec: codec, Lanes: 3})
					const total, keys = 900, 7
					futures := make([]*Future, total)
					for i := range futures {
						m := Message{Body: []byte(strconv.Itoa(i))}
						if i%(keys+1) != keys {
							m.Key = fmt.Appendf(nil, "key-%d", i%(keys+1))
						}
						var err error
						if futures[i], err = p.Send(t.Context(), m); err != nil {
							t.Fatal(err)
						}
					}
					if err := p.Flush(t.Context()); err != nil {
						t.Fatal(err)
					}
					stored := s.bodies()
					if len(stored) != total {
						t.Fatalf("%d messages are stored after Flush, want %d", len(stored), total)
					}
					for i, f := range futures {
						r, ok := f.Result()
						if !ok || r.Err != nil {
							t.Fatalf("message %d after Flush: ready %v, %v", i, ok, r.Err)
						}
						if got := stored[r.ID.Offset]; got != strconv.Itoa(i) {
							t.Fatalf("message %d has the id of message %s", i, got)
						}
					}
					for key, bodies := range s.byKey() {
						if key != "" && !slices.IsSortedFunc(bodies, compareNumbers) {
							t.Errorf("messages of %s are out of order: %v", key, bodies)
						}
					}
					closeProducer(t, p)
				})
			})
		}
	}
}

func compareNumbers(a, b string) int {
	x, _ := strconv.Atoi(a)
	y, _ := strconv.Atoi(b)
	return x - y
}

func TestProducerLingers(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		p := newTestProducer(t, s, ProducerOptions{Linger: 50 * time.Millisecond, MaxBatchMessages: 10})
		began := time.Now()
		f, err := p.Send(t.Context(), Message{Body: []byte("a")})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Millisecond)
		if _, err := p.Send(t.Context(), Message{Body: []byte("b")}); err != nil {
			t.Fatal(err)
		}
		if _, err := f.Wait(t.Context()); err != nil || time.Since(began) != 50*time.Millisecond {
			t.Errorf("first message after %v (%v), want 50ms", time.Since(began), err)
		}
		if n := s.count("messages"); n != 1 {
			t.Errorf("got %d requests for two messages within the linger time, want 1", n)
		}
		began = time.Now()
		for range 10 { // a full batch does not wait
			if _, err := p.Send(t.Context(), Message{Key: []byte("k")}); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		if n := s.count("messages"); n != 2 || time.Since(began) != 0 {
			t.Errorf("got %d requests after %v, want a full batch to be sent immediately", n, time.Since(began))
		}
		if _, err := p.SendSync(t.Context(), Message{Body: []byte("c")}); err != nil {
			t.Error(err)
		}
		closeProducer(t, p)
	})
}

// While a request is in flight, the lane's next request waits, and then includes the messages that arrived meanwhile.
func TestLaneHasOneRequestInFlight(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(string, int) fault { return fault{delay: time.Second} }
		p := newTestProducer(t, s, ProducerOptions{Lanes: 1, Linger: -1})
		for range 50 {
			if _, err := p.Send(t.Context(), Message{Body: []byte("x")}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		if err := p.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := s.count("messages"); n != 2 {
			t.Errorf("got %d requests, want 2", n)
		}
		closeProducer(t, p)
	})
}

func TestProducerBackpressure(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(string, int) fault { return fault{delay: time.Second} }
		p := newTestProducer(t, s, ProducerOptions{MaxInFlightBytes: 4 << 10, Lanes: 1, Linger: -1})
		body := make([]byte, 1000)
		for range 2 {
			if _, err := p.Send(t.Context(), Message{Body: body}); err != nil {
				t.Fatal(err)
			}
		}
		short, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, err := p.Send(short, Message{Body: body}); !queue.Is(err, queue.KindCanceled) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Send without capacity: got %v, want it canceled", err)
		}
		began := time.Now()
		if _, err := p.Send(t.Context(), Message{Body: body}); err != nil || time.Since(began) < 500*time.Millisecond {
			t.Errorf("Send returned after %v (%v), want it to wait for the request in flight", time.Since(began), err)
		}
		if _, err := p.Send(t.Context(), Message{Body: make([]byte, 64<<10)}); err != nil {
			t.Errorf("message larger than MaxInFlightBytes: got %v, want it accepted alone", err)
		}
		blocked := make(chan error)
		go func() { _, err := p.Send(t.Context(), Message{Body: body}); blocked <- err }()
		synctest.Wait()
		closeProducer(t, p)
		if err := <-blocked; !errors.Is(err, ErrClosed) {
			t.Errorf("Send blocked during Close: got %v, want ErrClosed", err)
		}
		if got := len(s.bodies()); got != 4 {
			t.Errorf("%d messages stored, want 4", got)
		}
	})
}

func TestProducerClose(t *testing.T) {
	t.Parallel()
	t.Run("flushes", func(t *testing.T) {
		t.Parallel()
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			p := newTestProducer(t, s, ProducerOptions{Linger: time.Hour})
			f, err := p.Send(t.Context(), Message{Body: []byte("x")})
			if err != nil {
				t.Fatal(err)
			}
			closeProducer(t, p)
			if r, ok := f.Result(); !ok || r.Err != nil {
				t.Errorf("after Close: ready %v, %v", ok, r.Err)
			}
			if _, err := p.Send(t.Context(), Message{}); !errors.Is(err, ErrClosed) {
				t.Errorf("Send after Close: %v", err)
			}
			closeProducer(t, p)
			if err := p.Flush(t.Context()); err != nil {
				t.Errorf("Flush after Close: %v", err)
			}
		})
	})
	t.Run("out of time", func(t *testing.T) {
		t.Parallel()
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.faults = func(string, int) fault { return fault{delay: time.Hour} }
			p := newTestProducer(t, s, ProducerOptions{Lanes: 1, Linger: -1, MaxBatchMessages: 1})
			var futures []*Future
			for range 3 {
				f, err := p.Send(t.Context(), Message{Body: []byte("x")})
				if err != nil {
					t.Fatal(err)
				}
				futures = append(futures, f)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := p.Flush(ctx); !queue.Is(err, queue.KindCanceled) {
				t.Errorf("Flush: %v", err)
			}
			err := p.Close(ctx)
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Close: %v", err)
			}
			for i, want := range []queue.Kind{queue.KindOutcomeUnknown, queue.KindCanceled, queue.KindCanceled} {
				if r, ok := futures[i].Result(); !ok || queue.KindOf(r.Err) != want {
					t.Errorf("message %d: ready %v, %v, want %v", i, ok, r.Err, want)
				}
			}
		})
	})
}

func TestProducerGivesUp(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		fault fault
		want  queue.Kind
	}{
		"never reached":   {fault{status: 503, code: queue.CodeUnavailable}, queue.KindUnavailable},
		"unknown":         {fault{lostAfter: true}, queue.KindOutcomeUnknown},
		"no such topic":   {fault{status: 404, code: queue.CodeTopicNotFound}, queue.KindNotFound},
		"fault of theirs": {fault{status: 500, code: queue.CodeInternal}, queue.KindInternal},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				broken := true
				s.faults = func(string, int) fault {
					if broken {
						return row.fault
					}
					return fault{}
				}
				p := newTestProducer(t, s, ProducerOptions{DeliveryTimeout: 10 * time.Second})
				for range 40 {
					if _, err := p.Send(t.Context(), Message{Key: []byte("k")}); err != nil {
						t.Fatal(err)
					}
				}
				err := p.Flush(t.Context())
				if !queue.Is(err, row.want) {
					t.Errorf("Flush: %v, want kind %v", err, row.want)
				}
				broken = false
				if err := p.Flush(t.Context()); err != nil {
					t.Errorf("second Flush: got %v, want nil", err)
				}
				if _, err := p.SendSync(t.Context(), Message{Key: []byte("k")}); err != nil {
					t.Errorf("after the fault: %v", err)
				}
				closeProducer(t, p)
			})
		})
	}
}

// For any order of lost and rejected attempts, messages that one attempt may have stored are reported as outcome
// unknown rather than as failed.
func TestProducerReportsUnknownOutcome(t *testing.T) {
	t.Parallel()
	attempts := []struct {
		fault
		unknown bool
	}{
		{fault{status: 503, code: queue.CodeUnavailable}, false},
		{fault{status: 429, code: queue.CodeThrottled}, false},
		{fault{lostAfter: true}, true},
		{fault{status: 503, code: queue.CodeOutcomeUnknown}, true},
		{fault{status: 504, noBody: true}, true},
	}
	ends := []fault{{status: 503, code: queue.CodeUnavailable}, {status: 404, code: queue.CodeTopicNotFound}, {status: 507, code: queue.CodeStorageFull}}
	for order := range len(attempts) * len(attempts) * len(ends) {
		first, second, end := attempts[order%len(attempts)], attempts[order/len(attempts)%len(attempts)], ends[order/len(attempts)/len(attempts)]
		want := end.code.Kind()
		if first.unknown || second.unknown {
			want = queue.KindOutcomeUnknown
		}
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.faults = func(_ string, n int) fault { return []fault{first.fault, second.fault, end}[min(n, 2)] }
			p := newTestProducer(t, s, ProducerOptions{DeliveryTimeout: 10 * time.Second})
			_, err := p.SendSync(t.Context(), Message{Key: []byte("k")})
			if queue.KindOf(err) != want {
				t.Errorf("%+v, %+v, %+v: %v, want %v", first.fault, second.fault, end, err, want)
			}
			_ = p.Close(t.Context())
		})
	}
}

// Bodies over the limit are sent by reference, in the order of their key. A batch over the request limit is uploaded.
func TestProducerSendsLargeDataByReference(t *testing.T) {
	t.Parallel()
	t.Run("bodies", func(t *testing.T) {
		t.Parallel()
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.faults = func(_ string, n int) fault {
				if n%2 == 0 {
					return fault{lostAfter: true}
				}
				return fault{}
			}
			p := newTestProducer(t, s, ProducerOptions{ReferenceAbove: 100})
			var want []string
			for i := range 30 {
				body := []byte(strconv.Itoa(i))
				if i%3 == 2 || i > 20 {
					body = append(body, bytes.Repeat([]byte("."), 200)...)
				}
				want = append(want, string(body))
				if _, err := p.Send(t.Context(), Message{Key: []byte("k"), Body: body}); err != nil {
					t.Fatal(err)
				}
			}
			if err := p.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := s.byKey()["k"]; !slices.Equal(got, want) {
				t.Errorf("stored %q, want %q", got, want)
			}
			closeProducer(t, p)
		})
	})
	t.Run("batch", func(t *testing.T) {
		t.Parallel()
		s := newFake(t)
		p := newTestProducer(t, s, ProducerOptions{MaxBatchBytes: 64 << 20, ReferenceAbove: 4 << 20, Lanes: 1, Linger: time.Hour})
		var futures []*Future
		for i := range 4 {
			body := bytes.Repeat([]byte{byte('a' + i)}, 3<<20)
			f, err := p.Send(t.Context(), Message{Key: fmt.Appendf(nil, "%d", i), Body: body})
			if err != nil {
				t.Fatal(err)
			}
			futures = append(futures, f)
		}
		closeProducer(t, p)
		if s.count("messages") != 0 || s.count("put") != 1 || s.count("references") != 1 {
			t.Errorf("got requests %v, want one upload and one reference", s.calls)
		}
		for i, f := range futures {
			if r, _ := f.Result(); r.Err != nil || s.log[r.ID.Offset].Body[0] != byte('a'+i) {
				t.Errorf("message %d has result %+v", i, r)
			}
		}
	})
}

func TestProducerRejectsOnlyTheInvalidMessage(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		p := newTestProducer(t, s, ProducerOptions{Lanes: 1})
		bad, err := p.Send(t.Context(), Message{Key: make([]byte, queue.MaxKeyBytes+1)})
		if err != nil {
			t.Fatal(err)
		}
		good, err := p.Send(t.Context(), Message{Body: []byte("x")})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := bad.Wait(t.Context()); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("a key that is too long: %v", err)
		}
		if _, err := good.Wait(t.Context()); err != nil {
			t.Errorf("valid message in the same batch: got %v, want nil", err)
		}
		if _, err := p.Send(t.Context(), Message{Headers: map[string]string{"": "x"}}); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("a header without a name: %v", err)
		}
		if err := p.Close(t.Context()); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("Close: %v", err)
		}
	})
}

// A batch without keys has a single slot, so it costs one head update.
func TestKeylessBatchHasOneSlot(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		p := newTestProducer(t, s, ProducerOptions{MaxBatchMessages: 10})
		for range 100 {
			if _, err := p.Send(t.Context(), Message{Body: []byte("x")}); err != nil {
				t.Fatal(err)
			}
		}
		closeProducer(t, p)
		slots := map[queue.Slot]int{}
		for i := range s.log {
			slots[s.log[i].Slot]++
		}
		if calls := s.count("messages"); len(slots) > calls || len(slots) < 2 {
			t.Errorf("%d slots in %d batches, want one each and not the same for all", len(slots), calls)
		}
	})
}

// Whatever happens to requests, messages are stored in the order of Send, including large ones. Messages without a key
// share one slot, which keeps them in one segment.
func TestProducerOrdered(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(_ string, r int) fault {
			return []fault{{}, {lostAfter: true}, {status: 503, code: queue.CodeUnavailable}, {delay: 50 * time.Millisecond}}[r%4]
		}
		p := newTestProducer(t, s, ProducerOptions{Ordered: true, MaxBatchMessages: 7, ReferenceAbove: 100})
		const total = 200
		for i := range total {
			body := []byte(strconv.Itoa(i))
			if i%10 == 0 {
				body = append(body, bytes.Repeat([]byte("."), 200)...)
			}
			if _, err := p.Send(t.Context(), Message{Body: body}); err != nil {
				t.Fatal(err)
			}
		}
		closeProducer(t, p)
		if len(s.log) != total {
			t.Fatalf("%d messages are stored, want %d", len(s.log), total)
		}
		for i := range s.log {
			if text, _, _ := strings.Cut(string(s.log[i].Body), "."); text != strconv.Itoa(i) || s.log[i].Slot != s.log[0].Slot {
				t.Fatalf("message %d has body %s and slot %d, the first has slot %d", i, text, s.log[i].Slot, s.log[0].Slot)
			}
		}
	})
}

func TestInvalidProducerOptionsAreRejected(t *testing.T) {
	t.Parallel()
	c := newFake(t).client(Options{})
	if _, err := NewProducer(c, "orders", ProducerOptions{Ordered: true, Lanes: 2}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("Ordered with two lanes: got %v, want KindInvalid", err)
	}
	for field, o := range map[string]ProducerOptions{
		"lanes":               {Lanes: 65},
		"max_batch_messages":  {MaxBatchMessages: queue.MaxBatchRecords + 1},
		"delivery_timeout":    {DeliveryTimeout: time.Hour},
		"reference_above":     {ReferenceAbove: -1},
		"codec":               {Codec: 9},
		"max_in_flight_bytes": {MaxInFlightBytes: -1},
	} {
		var e *queue.Error
		if _, err := NewProducer(c, "orders", o); !errors.As(err, &e) || e.Field != field {
			t.Errorf("%s: %v", field, err)
		}
	}
	if _, err := NewProducer(c, "no..name", ProducerOptions{}); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("topic: %v", err)
	}
}

// Both calls wait for the earlier messages, which a hung server fails after DeliveryTimeout. Each failure is reported by
// one Flush, and by its Future.
func TestConcurrentFlushes(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		s, began := newFake(t), time.Now()
		s.faults = faultOf("messages", fault{delay: time.Hour})
		p := newTestProducer(t, s, ProducerOptions{DeliveryTimeout: 2 * time.Second})
		future, err := p.Send(t.Context(), Message{})
		if err != nil {
			t.Fatal(err)
		}
		flushed := make(chan error)
		for range 2 {
			go func() {
				err := p.Flush(t.Context())
				if result, _ := future.Result(); result.Err == nil || time.Since(began) != 2*time.Second {
					t.Errorf("Flush returned after %v with the result %+v, want a failure after 2s", time.Since(began), result)
				}
				flushed <- err
			}()
		}
		if first, second := <-flushed, <-flushed; (first == nil) == (second == nil) {
			t.Errorf("the flushes returned %v and %v, want one error", first, second)
		}
		closeProducer(t, p)
	})
}
