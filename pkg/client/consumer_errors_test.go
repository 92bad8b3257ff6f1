package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func proxyPage(status int) fault {
	return fault{status: status, noBody: true, text: "<html><body>Please try again later</body></html>"}
}

// faultOnce injects f into the first request with the verb.
func faultOnce(verb string, f fault) func(string, int) fault {
	return func(v string, n int) fault {
		if v == verb && n == 0 {
			return f
		}
		return fault{}
	}
}

// One bad response is reported and retried. The first attempt is released, and the second needs an extension.
func TestConsumerSurvivesOneBadResponse(t *testing.T) {
	faults := map[string]fault{"no response": {delay: time.Hour}}
	for _, status := range []int{200, 302, 400, 403, 404, 408, 501} {
		faults[fmt.Sprint("page ", status)] = proxyPage(status)
	}
	for name, f := range faults {
		for _, verb := range []string{"claims", "extend", "ack", "release"} {
			t.Run(name+" for "+verb, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					s := newFake(t)
					s.fill(1)
					s.faults = faultOnce(verb, f)
					r := consume(t, s, ConsumerOptions{Parallelism: 1, Limit: 2, OutageTimeout: time.Hour}, func(ctx context.Context, m *Received) error {
						if m.Attempt == 1 {
							return errHandlerFailed
						}
						return wait(ctx, 40*time.Second)
					})
					if err := <-r.done; err != nil || len(s.releases) != 1 || len(s.done) != 1 {
						t.Errorf("Run returned %v with %d releases and %d acks, want nil, 1 and 1", err, len(s.releases), len(s.done))
					}
					retriedSilently := f.status == http.StatusRequestTimeout && verb != "claims"
					if errs := r.errors(); len(errs) != 2 && !retriedSilently {
						t.Errorf("got the errors %v, want those of the handler and of one request", errs)
					}
				})
			})
		}
	}
}

func TestWrongAddressFailsAtTheStart(t *testing.T) {
	for _, status := range []int{200, 301, 403, 404} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.faults = faultOf("billing", proxyPage(status))
			r := consume(t, s, ConsumerOptions{}, succeed)
			synctest.Wait()
			if r.stop() == nil {
				t.Errorf("Run did not fail after a page with status %d", status)
			}
		})
	}
}

type signerFunc func() error

func (f signerFunc) Sign(*http.Request, []byte) error { return f() }
func (signerFunc) Refused(Refusal) (bool, string)     { return false, "" }

func TestFailedTokenRefreshEndsAConsumerOnlyAtTheStart(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error":       func() error { return errLost },
		"typed error": func() error { return &queue.Error{Kind: queue.KindDenied} },
		"panic":       func() error { panic("no token") },
	} {
		for request := range int32(3) { // for the subscription, the claim and the ack
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(1)
				var calls atomic.Int32
				signer := signerFunc(func() error {
					if calls.Add(1) == request+1 {
						return fail()
					}
					return nil
				})
				r := consumeWith(t, s, Options{Signer: signer, Logger: slog.New(slog.DiscardHandler)}, ConsumerOptions{Limit: 1}, succeed)
				err := <-r.done
				survived := err == nil && len(s.done) == 1 && len(r.errors()) == 1
				if request == 0 && !queue.Is(err, queue.KindDenied) || request > 0 && !survived {
					t.Errorf("%s in request %d: Run returned %v and reported %v", name, request, err, r.errors())
				}
			})
		}
	}
}

func TestHandlerIsCanceledOnTimeWhileExtensionsHang(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, began := newFake(t), time.Now()
		s.fill(1)
		s.faults = func(verb string, n int) fault {
			switch {
			case verb != "extend":
				return fault{}
			case n < 3: // so that a later attempt starts just before the claim expires
				return proxyPage(404)
			}
			return fault{delay: time.Hour}
		}
		r := consume(t, s, ConsumerOptions{Limit: 1}, func(ctx context.Context, _ *Received) error { return wait(ctx, time.Hour) })
		if err := <-r.done; err != nil || time.Since(began) != s.visibility {
			t.Errorf("Run returned %v after %v, want nil after %v", err, time.Since(began), s.visibility)
		}
	})
}

func TestLongRetryKeepsItsDelay(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(2)
		var warnings atomic.Int32
		o := Options{OnWarning: func(string) { warnings.Add(1) }}
		r := consumeWith(t, s, o, ConsumerOptions{Limit: 2}, func(context.Context, *Received) error { return RetryAfter(24*time.Hour, errLost) })
		if err := <-r.done; err != nil || !slices.Equal(s.releaseDelays(), []float64{24 * 3600}) || warnings.Load() != 0 {
			t.Errorf("got %v, the delays %v and %d warnings, want a day and no warning", err, s.releaseDelays(), warnings.Load())
		}
	})
}

func TestPanickingHooksAreLogged(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.faults = func(verb string, n int) fault {
			return fault{lostBefore: verb == "messages" && n == 0, warning: "scripted"}
		}
		var log bytes.Buffer
		c := s.client(Options{Logger: slog.New(slog.NewTextHandler(&log, nil)), OnWarning: func(string) { panic("payload") }})
		p, err := NewProducer(c, "orders", ProducerOptions{})
		if err != nil {
			t.Fatal(err)
		}
		p.OnRetry(func(error) { panic("payload") })
		for range 2 {
			if err := p.SendFunc(t.Context(), Message{}, func(Result) { panic("payload") }); err != nil {
				t.Fatal(err)
			}
		}
		closeProducer(t, p)
		consumer, err := NewConsumer(c, "orders", "billing", ConsumerOptions{
			Parallelism: 1, OnError: func(error) { panic("payload") }, OnResult: func(*Received, error) { panic("payload") },
			BeforeAck: func() error { panic("payload") },
		})
		if err != nil {
			t.Fatal(err)
		}
		err = consumer.Run(t.Context(), func(_ context.Context, m *Received) error {
			if m.ID.Offset == 0 {
				return RetryAfter(24*time.Hour, errLost)
			}
			return nil
		})
		if err == nil || !strings.Contains(err.Error(), "BeforeAck panicked") || len(s.done) > 0 {
			t.Errorf("Run returned %v after %d acks, want the panic of BeforeAck and no ack", err, len(s.done))
		}
		for _, hook := range []string{"OnRetry", "SendFunc", "OnWarning", "OnError", "OnResult", "BeforeAck"} {
			if !strings.Contains(log.String(), "hook="+hook) {
				t.Errorf("the panic of %s was not logged", hook)
			}
		}
		if strings.Contains(log.String(), "payload") {
			t.Error("the log has the value of a panic")
		}
	})
}

func TestFailedRequestsAreLoggedByDefault(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(1)
		s.faults = faultOnce("claims", proxyPage(404))
		var log bytes.Buffer
		consumer, err := NewConsumer(s.client(Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}), "orders", "billing", ConsumerOptions{Limit: 1})
		if err != nil {
			t.Fatal(err)
		}
		err = consumer.Run(t.Context(), func(context.Context, *Received) error { return errors.New("payload") })
		if text := log.String(); err != nil || !strings.Contains(text, "status 404") || strings.Contains(text, "payload") {
			t.Errorf("Run returned %v and logged %q, want only the failed claim", err, text)
		}
	})
}
