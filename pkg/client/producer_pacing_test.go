package client

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// announcingServer adds wire.HeaderLinger to the responses of a fakeServer.
type announcingServer struct {
	*fakeServer
	linger string
}

func (s *announcingServer) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := s.fakeServer.RoundTrip(req)
	if err == nil && s.linger != "" {
		resp.Header.Set(wire.HeaderLinger, s.linger)
	}
	return resp, err
}

// newPacedProducer returns a Producer whose requests take roundTrip, and whose server announces linger.
func newPacedProducer(t *testing.T, o ProducerOptions, roundTrip time.Duration, linger string) (*Producer, *announcingServer) {
	t.Helper()
	s := &announcingServer{newFake(t), linger}
	s.faults = func(string, int) fault { return fault{delay: roundTrip} }
	c, err := New("http://fake", Options{HTTPClient: &http.Client{Transport: s}})
	if err != nil {
		t.Fatal(err)
	}
	p, err := NewProducer(c, "orders", o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.Close(context.Background()) })
	return p, s
}

// timeSendSync returns how long one SendSync takes, and then lets the Producer become idle.
func timeSendSync(t *testing.T, p *Producer) time.Duration {
	t.Helper()
	began := time.Now()
	if _, err := p.SendSync(t.Context(), Message{}); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return time.Since(began)
}

// sendSettled sends a message and lets the lanes react to it, which is the worst case for batching.
func sendSettled(t *testing.T, p *Producer, key []byte) *Future {
	t.Helper()
	f, err := p.Send(t.Context(), Message{Key: key})
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return f
}

func keyOfLane(p *Producer, lane int) []byte {
	for i := 0; ; i++ {
		if key := []byte(strconv.Itoa(i)); int(queue.SlotOf(key))*len(p.lanes)/queue.Slots == lane {
			return key
		}
	}
}

func TestLingerOfALoneMessage(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for name, row := range map[string]struct {
		options       ProducerOptions
		announced     string
		first, second time.Duration
	}{
		"default":                  {},
		"ordered":                  {options: ProducerOptions{Ordered: true}},
		"announced":                {announced: "0.02", second: 20 * ms},
		"announced beyond a bound": {announced: "1e30", second: time.Second},
		"malformed":                {announced: "soon"},
		"negative":                 {announced: "-1"},
		"not a number":             {announced: "NaN"},
		"explicit":                 {ProducerOptions{Linger: 3 * ms}, "0.02", 3 * ms, 3 * ms},
		"explicitly none":          {ProducerOptions{Linger: -1}, "0.02", 0, 0},
		"by reference":             {ProducerOptions{ByReference: true}, "0.02", 50 * ms, 50 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				p, _ := newPacedProducer(t, row.options, 0, row.announced)
				if first, second := timeSendSync(t, p), timeSendSync(t, p); first != row.first || second != row.second {
					t.Errorf("the messages waited %v and %v, want %v and %v", first, second, row.first, row.second)
				}
			})
		})
	}
}

type nopSigner struct{ Signer }

// A client that signs its requests lingers from the start, until a response announces no linger.
func TestSigningClientLingersUntilTheFirstResponse(t *testing.T) {
	t.Parallel()
	p := &Producer{adaptive: true, client: &Client{signer: nopSigner{}}}
	if linger, eager := p.pace(); linger != defaultLinger || eager != 0 {
		t.Errorf("before a response: linger %v and %d eager requests", linger, eager)
	}
	p.client.linger.store("")
	if _, eager := p.pace(); eager != eagerRequests {
		t.Errorf("after a response: %d eager requests", eager)
	}
}

func TestProducerDropsAWithdrawnLinger(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		p, s := newPacedProducer(t, ProducerOptions{}, 0, "0.02")
		timeSendSync(t, p)
		s.linger = ""
		if last, next := timeSendSync(t, p), timeSendSync(t, p); last != 20*time.Millisecond || next != 0 {
			t.Errorf("the messages waited %v and %v, want 20ms and 0s", last, next)
		}
	})
}

func TestProducerGathersWhileRequestsAreInFlight(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		warm             bool
		announced        string
		messages         int
		atOnce, requests int
		took             time.Duration
	}{
		"before the first response": {false, "", 100, 1, 2, 2 * time.Millisecond},
		"after a response":          {true, "", 100, 2, 3, 2 * time.Millisecond},
		"full batches do not wait":  {true, "", 1002, 4, 4, time.Millisecond},
		"linger in first response":  {false, "0.005", 100, 1, 2, 6 * time.Millisecond},
		"linger known":              {true, "0.005", 100, 0, 1, 6 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				p, s := newPacedProducer(t, ProducerOptions{}, time.Millisecond, row.announced)
				if row.warm {
					timeSendSync(t, p)
				}
				before, began := s.count("messages"), time.Now()
				var last *Future
				for range row.messages {
					last = sendSettled(t, p, nil)
				}
				if got := s.count("messages") - before; got != row.atOnce {
					t.Errorf("%d requests were sent at once, want %d", got, row.atOnce)
				}
				if _, err := last.Wait(t.Context()); err != nil || time.Since(began) != row.took {
					t.Errorf("the last message took %v (%v), want %v", time.Since(began), err, row.took)
				}
				closeProducer(t, p)
				if got := s.count("messages") - before; got != row.requests {
					t.Errorf("got %d requests, want %d", got, row.requests)
				}
			})
		})
	}
}

func TestSlowRequestsDoNotHoldUpAnIdleLane(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		p, s := newPacedProducer(t, ProducerOptions{}, 0, "")
		timeSendSync(t, p)
		s.faults = func(_ string, n int) fault {
			if n <= eagerRequests {
				return fault{delay: time.Second}
			}
			return fault{}
		}
		for range eagerRequests {
			sendSettled(t, p, nil)
		}
		if got := timeSendSync(t, p); got != defaultLinger {
			t.Errorf("the message waited %v, want %v", got, defaultLinger)
		}
	})
}

// Lanes 2 and 3 have waited longer than the second messages of lanes 0 and 1, so they send first.
func TestLanesTakeTurns(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		p, _ := newPacedProducer(t, ProducerOptions{}, time.Millisecond, "")
		timeSendSync(t, p)
		var futures []*Future
		for _, lane := range []int{0, 1, 2, 3, 0, 1} {
			futures = append(futures, sendSettled(t, p, keyOfLane(p, lane)))
		}
		began := time.Now()
		var got []int64
		for _, f := range futures {
			<-f.Done()
			got = append(got, time.Since(began).Milliseconds())
		}
		if want := []int64{1, 1, 2, 2, 3, 3}; !slices.Equal(got, want) {
			t.Errorf("results after %v ms, want %v", got, want)
		}
	})
}

// SendSync reuses its futures. Each call must get its own result, also while other calls are abandoned.
func TestConcurrentSendSyncCallsGetTheirOwnResults(t *testing.T) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		const senders, rounds = 32, 20
		p, s := newPacedProducer(t, ProducerOptions{}, time.Millisecond, "")
		abandoned, cancel := context.WithCancel(t.Context())
		cancel()
		var offsets sync.Map
		var wg sync.WaitGroup
		for sender := range senders {
			wg.Go(func() {
				for round := range rounds {
					_, _ = p.SendSync(abandoned, Message{Body: []byte("abandoned")})
					body := fmt.Sprint(sender, "/", round)
					r, err := p.SendSync(t.Context(), Message{Body: []byte(body)})
					if err != nil {
						t.Error(err)
					}
					offsets.Store(body, r.ID.Offset)
				}
			})
		}
		wg.Wait()
		closeProducer(t, p)
		stored := s.bodies()
		if len(stored) != 2*senders*rounds {
			t.Fatalf("%d messages are stored, want %d", len(stored), 2*senders*rounds)
		}
		for body, offset := range offsets.Range {
			if got := stored[offset.(queue.Offset)]; got != body {
				t.Fatalf("message %s has the id of message %s", body, got)
			}
		}
	})
}
