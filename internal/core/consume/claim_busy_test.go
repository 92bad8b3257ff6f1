package consume_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// The tests in this file never drain: a worker always finds a message that will fail again. Each claim has a new process.

// busyLoad describes a subscription whose worker is always busy.
type busyLoad struct {
	config record.SubscriptionConfig
	fifo   bool
	// leaves makes the cursor's records so small that most messages move to leaves.
	leaves    bool
	claimSize int
	// failure is how the worker fails a message: "release", "uncounted" or "expiry".
	failure string
}

const (
	busyMaxBytes = 4000
	// busyStep is the time that the worker takes for one response.
	busyStep = 200 * time.Millisecond
)

// busyWorker fails the messages whose key begins with "p" for ever, and the others during an outage.
type busyWorker struct {
	*consumetest.Fixture
	busyLoad
	m      *catalog.Map
	outage bool
	// waiting has the messages that must still succeed, and seen those that have been delivered.
	waiting, seen map[string]bool
}

func newBusyWorker(t *testing.T, l busyLoad) *busyWorker {
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) {
		d.MaxCursorBytes = 64 << 10
		if l.leaves {
			d.MaxCursorBytes = 200
		}
	}})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.Ordering, s.Fair, s.MaxInFlightPerKey = l.config.Ordering, l.config.Fair, l.config.MaxInFlightPerKey
		if l.config.MaxInFlight != 0 {
			s.MaxInFlight = l.config.MaxInFlight
		}
	})
	return &busyWorker{Fixture: f, busyLoad: l, m: m, waiting: make(map[string]bool), seen: make(map[string]bool)}
}

// send appends a message that is named like those of Fixture.AddKeys. A large one fits only as the first of a response.
func (w *busyWorker) send(name string, large bool) {
	body := name
	if large {
		body += strings.Repeat(" ", busyMaxBytes)
	}
	w.AddRecords(w.m.Open[0], true, []batch.Record{{Key: consumetest.KeyOf(name), Body: []byte(body)}})
	if !strings.HasPrefix(name, "p") {
		w.waiting[name] = true
	}
}

// work handles one response. Like the SDKs, it returns the later messages of an ordered key after a failure, uncounted.
func (w *busyWorker) work() {
	w.Restart()
	got := w.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: w.claimSize, MaxBytes: busyMaxBytes, FIFO: w.fifo, Visibility: time.Second})
	w.Advance(busyStep)
	failedKeys := make(map[string]bool)
	for i, msg := range got {
		name := strings.TrimSpace(msg.Body)
		key := string(consumetest.KeyOf(name))
		w.seen[name] = true
		switch behindFailure := failedKeys[key] && w.config.Ordering == record.OrderingKey; {
		case !behindFailure && w.waiting[name] && !w.outage:
			delete(w.waiting, name)
			w.Ack("a", got[i:i+1])
			continue
		case w.failure != "expiry":
			w.Release("a", got[i:i+1], consume.ReleaseOptions{HasDelay: true, Uncounted: w.failure == "uncounted" || behindFailure && !w.fifo})
		}
		failedKeys[key] = true
	}
	if w.failure == "expiry" {
		w.Advance(time.Second)
	}
}

// workUntil calls beforeClaim and work until missing returns nothing.
func (w *busyWorker) workUntil(what string, maxClaims int, missing func() []string, beforeClaim func(n int)) {
	w.T.Helper()
	for n := 0; len(missing()) > 0; n++ {
		if n == maxClaims {
			w.T.Fatalf("%s: no delivery in %d claims for %v", what, n, missing())
		}
		beforeClaim(n)
		w.work()
	}
}

// among returns a function that lists the names which are in the set, or are not.
func among(names []string, set map[string]bool, in bool) func() []string {
	return func() []string {
		return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return set[name] != in })
	}
}

func letters(n int) string { return string(rune('a'+n/26%26)) + string(rune('a'+n%26)) }

func eachBusyLoad(t *testing.T, test func(*testing.T, busyLoad)) {
	ordered := record.SubscriptionConfig{Ordering: record.OrderingKey}
	for name, l := range map[string]busyLoad{
		"plain":         {},
		"one in flight": {config: record.SubscriptionConfig{MaxInFlight: 1}},
		"fair":          {config: record.SubscriptionConfig{Fair: true}},
		"limit per key": {config: record.SubscriptionConfig{MaxInFlightPerKey: 3}},
		"ordered":       {config: ordered},
		"ordered, fair": {config: record.SubscriptionConfig{Ordering: record.OrderingKey, Fair: true}},
		"FIFO":          {config: ordered, fifo: true},
	} {
		for _, l.leaves = range []bool{false, true} {
			for _, l.claimSize = range []int{1, 4} {
				for _, l.failure = range []string{"release", "uncounted", "expiry"} {
					if l.fifo && l.failure == "uncounted" {
						continue // SQS counts every receive
					}
					t.Run(fmt.Sprintf("%s/leaves %v/claims of %d/%s", name, l.leaves, l.claimSize, l.failure), func(t *testing.T) { test(t, l) })
				}
			}
		}
	}
}

// After an outage, the oldest messages keep failing. The others, some of which are large, must still get their retries, whether or not
// new messages arrive.
func TestFailingMessagesStarveNoOther(t *testing.T) {
	const failing, healthy = 16, 24
	// A message waits for at most all others. Its record, its kind and the place of its leaf are each chosen with a chance of at least a
	// quarter, and rarely matter together. Within a record, failures that do not count rank first for ten seconds.
	const maxClaims = 32 * (failing + healthy)
	eachBusyLoad(t, func(t *testing.T, l busyLoad) {
		for _, steady := range []bool{false, true} {
			w := newBusyWorker(t, l)
			var firstOfKey []string
			for i := range failing + healthy {
				key := "p" + letters(i)
				if i >= failing {
					key = "h" + letters(i)
				}
				w.send(key+"0", i%8 == 7)
				w.send(key+"1", false)
				firstOfKey = append(firstOfKey, key+"0")
			}
			w.outage = true
			w.workUntil("during the outage", maxClaims, among(firstOfKey, w.seen, false), func(int) {})
			if hasLeaves := w.CountLeaves(w.m, w.m.Open[0]) > 0; hasLeaves != l.leaves {
				t.Fatalf("the cursor has leaves: %v", hasLeaves)
			}

			w.outage = false
			w.send("late0", true)
			w.workUntil("afterwards", maxClaims, among(slices.Collect(maps.Keys(w.waiting)), w.waiting, true), func(n int) {
				for i := 0; steady && i < l.claimSize; i++ {
					w.send(fmt.Sprintf("new%s%s0", letters(n), letters(n/676*l.claimSize+i)), false)
				}
			})
			w.WantValidCursors(w.m)
		}
	})
}

// A key that gets messages faster than they are handled always has the next one ready.
func TestBusyKeysStarveNoOther(t *testing.T) {
	const keys, backlog = 12, 30
	eachBusyLoad(t, func(t *testing.T, l busyLoad) {
		w := newBusyWorker(t, l)
		w.send("p0", false)
		for n := range backlog {
			for key := range keys {
				w.send(fmt.Sprintf("h%s%d", letters(key), n), false)
			}
		}
		w.outage = true
		for range 4 * keys { // blocks the keys, so that they move to chains
			w.work()
		}
		w.outage = false
		w.workUntil("behind busy keys", 16*keys*backlog/l.claimSize, among(slices.Collect(maps.Keys(w.waiting)), w.waiting, true), func(n int) {
			w.send(fmt.Sprintf("h%s%d", letters(n%2), backlog+n), false)
		})
	})
}
