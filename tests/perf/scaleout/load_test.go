package scaleout

import (
	"flag"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/doctable"
)

const (
	topicName        = "orders"
	subscriptionName = "billing"
	bodyBytes        = 1000
)

var update = flag.Bool("update", false, "with SPILLWAY_SCALEOUT=full, rewrite the tables of docs/internals/performance.md")

func full() bool { return os.Getenv("SPILLWAY_SCALEOUT") == "full" }

// load runs senders and consumers, each of which starts a request when its previous one has finished.
type load struct {
	t           *testing.T
	sent, acked atomic.Int64

	senders, consumers         sync.WaitGroup
	stopSending, stopConsuming atomic.Bool

	mu        sync.Mutex // guards latencies
	latencies []time.Duration
}

// addSender starts a sender. Each call of send produces one message.
func (l *load) addSender(send func() error) {
	l.senders.Go(func() {
		for !l.stopSending.Load() {
			began := time.Now()
			if err := send(); err != nil {
				l.t.Errorf("send: %v", err)
				return
			}
			l.sent.Add(1)
			l.mu.Lock()
			l.latencies = append(l.latencies, time.Since(began))
			l.mu.Unlock()
		}
	})
}

// addConsumer starts a consumer. Each call of receive claims and acknowledges messages, and returns their number.
func (l *load) addConsumer(receive func() (int, error)) {
	l.consumers.Go(func() {
		for !l.stopConsuming.Load() {
			n, err := receive()
			if err != nil {
				l.t.Errorf("receive: %v", err)
				return
			}
			l.acked.Add(int64(n))
		}
	})
}

// sample is what a load achieved in a period.
type sample struct {
	// messages is the number that were sent or the number that were acknowledged, whichever is lower.
	messages, perSecond float64
	sendP50             time.Duration
}

// measure observes the load for a period, and at least until it has moved a message.
func (l *load) measure(period time.Duration) sample {
	l.mu.Lock()
	l.latencies = nil
	l.mu.Unlock()
	began, sent, acked := time.Now(), l.sent.Load(), l.acked.Load()
	var s sample
	for s.messages == 0 && !l.t.Failed() {
		time.Sleep(period)
		s.messages = float64(min(l.sent.Load()-sent, l.acked.Load()-acked))
	}
	s.perSecond = s.messages / time.Since(began).Seconds()

	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.latencies) > 0 {
		slices.Sort(l.latencies)
		s.sendP50 = l.latencies[len(l.latencies)/2]
	}
	return s
}

// finish stops the load, and checks that the consumers get as many messages as were sent.
func (l *load) finish() {
	l.stopSending.Store(true)
	l.senders.Wait()
	deadline := time.Now().Add(2 * time.Minute)
	for l.acked.Load() < l.sent.Load() && !l.t.Failed() && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
	l.stopConsuming.Store(true)
	l.consumers.Wait()
	if sent, acked := l.sent.Load(), l.acked.Load(); sent != acked {
		l.t.Errorf("%d messages were sent and %d acknowledged", sent, acked)
	}
}

// report logs a table, and with -update writes it to a section of the performance page.
func report(t *testing.T, section string, rows [][]string) {
	table := doctable.Render(rows)
	t.Log("\n" + table)
	if *update && full() && !t.Failed() {
		doctable.Check(t, "../../../docs/internals/performance.md", section, table, true)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
