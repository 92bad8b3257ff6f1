package fleet

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// senders is the number of connections that send.
	senders = 64
	// bodyBytes is the size of a message.
	bodyBytes = 1024
	// drainTime is how long after the end of a load its messages may arrive. It exceeds a long poll, so that a poll that
	// sleeps through a message shows as latency.
	drainTime = 25 * time.Second
)

// Latency describes the times from when messages were due to be sent until a worker had them.
type Latency struct{ P50, P99, Max time.Duration }

// load sends messages to the queues in turn, at fixed intervals and whether or not earlier ones have been acknowledged. It
// returns when all have arrived, or with a zero Latency after drainTime.
func (r *run) load(ctx context.Context, queues []string, duration time.Duration) Latency {
	type message struct{ queue, body string }
	count := max(1, int(duration.Seconds()*float64(r.Rate)))
	l := &ledger{count: count, due: make(map[string]time.Time), complete: make(chan struct{})}
	r.ledger.Store(l)
	ctx, stopSenders := context.WithCancel(ctx)
	defer stopSenders()
	messages := make(chan message, count)
	var connected sync.WaitGroup
	connected.Add(senders)
	for range senders {
		r.spawn(ctx, &r.background, "send", func(ctx context.Context) error {
			conn, err := r.server.Connect(ctx)
			connected.Done()
			if err != nil {
				return err
			}
			for m := range messages {
				if err := conn.Send(ctx, m.queue, m.body); err != nil {
					return err
				}
			}
			return nil
		})
	}
	connected.Wait()

	filler := randomText(bodyBytes)
	began := time.Now()
	for i := range count {
		due := began.Add(time.Duration(i) * time.Second / time.Duration(r.Rate))
		body := fmt.Sprintf("%d-%s", i, filler)[:bodyBytes]
		l.expect(body, due)
		sleep(ctx, time.Until(due))
		messages <- message{queues[i%len(queues)], body}
	}
	close(messages)
	select {
	case <-l.complete:
	case <-ctx.Done():
	case <-time.After(drainTime):
	}
	latency, err := l.result()
	if err != nil {
		r.missing = err
	}
	return latency
}

func randomText(size int) string {
	var text []byte
	for len(text) < size {
		text = append(text, rand.Text()...)
	}
	return string(text)
}

// ledger tracks the messages of one load by their whole bodies, so a damaged message counts as missing.
type ledger struct {
	// complete is closed when count messages have arrived.
	count    int
	complete chan struct{}

	mu        sync.Mutex // guards the fields below
	due       map[string]time.Time
	latencies []time.Duration
}

func (l *ledger) expect(body string, due time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due[body] = due
}

// arrive records the first delivery of a message.
func (l *ledger) arrive(body string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	due, expected := l.due[body]
	if !expected {
		return
	}
	delete(l.due, body)
	l.latencies = append(l.latencies, time.Since(due))
	if len(l.latencies) == l.count {
		close(l.complete)
	}
}

func (l *ledger) result() (Latency, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.latencies) < l.count {
		return Latency{}, fmt.Errorf("%d of %d messages did not arrive", l.count-len(l.latencies), l.count)
	}
	slices.Sort(l.latencies)
	return Latency{P50: l.latencies[l.count/2], P99: l.latencies[l.count*99/100], Max: l.latencies[l.count-1]}, nil
}
