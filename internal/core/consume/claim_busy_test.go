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
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// The tests in this file never drain: a worker always finds a message that will fail again.

// busyLoad describes a subscription whose worker is always busy.
type busyLoad struct {
	name   string
	config record.SubscriptionConfig
	fifo   bool
	// leaves makes the cursor's records so small that most messages move to leaves.
	leaves bool
	// lambda gives each claim a new process, with the settings for DynamoDB.
	lambda    bool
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
		d.MaxCursorBytes, d.TuneForDynamoDB = 64<<10, l.lambda
		if l.leaves {
			d.MaxCursorBytes = 150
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
	if w.lambda {
		w.Restart()
	}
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

// eachBusyLoad runs test for each combination. Unless all is set, it runs each setting and layout with only one of the others.
func eachBusyLoad(t *testing.T, all bool, test func(*testing.T, busyLoad)) {
	ordered, random := record.SubscriptionConfig{Ordering: record.OrderingKey}, seed.Rand(t)
	for _, l := range []busyLoad{
		{name: "plain"},
		{name: "one in flight", config: record.SubscriptionConfig{MaxInFlight: 1}},
		{name: "fair", config: record.SubscriptionConfig{Fair: true}},
		{name: "limit per key", config: record.SubscriptionConfig{MaxInFlightPerKey: 3}},
		{name: "ordered", config: ordered},
		{name: "ordered and fair", config: record.SubscriptionConfig{Ordering: record.OrderingKey, Fair: true}},
		{name: "FIFO", config: ordered, fifo: true},
	} {
		for _, l.leaves = range []bool{false, true} {
			loads := l.variants()
			if !all {
				i := random.IntN(len(loads))
				loads = loads[i : i+1]
			}
			for _, l := range loads {
				name := fmt.Sprintf("%s/leaves %v/lambda %v/claims of %d/%s", l.name, l.leaves, l.lambda, l.claimSize, l.failure)
				t.Run(name, func(t *testing.T) { test(t, l) })
			}
		}
	}
}

func (l busyLoad) variants() (all []busyLoad) {
	failures := []string{"release", "expiry", "uncounted"}
	if l.fifo {
		failures = failures[:2] // SQS counts every receive
	}
	for _, l.lambda = range []bool{false, true} {
		for _, l.claimSize = range []int{1, 4} {
			for _, l.failure = range failures {
				// On DynamoDB, ordered keys get chains only after counted failures.
				if !l.lambda || !l.leaves || l.failure != "uncounted" || l.config.Ordering != record.OrderingKey {
					all = append(all, l)
				}
			}
		}
	}
	return all
}

func TestFailingMessagesStarveNoOther(t *testing.T)      { eachBusyLoad(t, false, failAfterOutage) }
func TestFailingMessagesStarveNoOther_Slow(t *testing.T) { eachBusyLoad(t, true, failAfterOutage) }

// failAfterOutage lets the oldest messages keep failing. The others, some of which are large, must still get their retries, whether
// or not new messages arrive.
func failAfterOutage(t *testing.T, l busyLoad) {
	const failing, healthy = 16, 24
	// A message waits for at most all others. Its record, its kind and the place of its leaf are each chosen with a chance of at least a
	// quarter, and rarely matter together. Within a record, failures that do not count rank first for ten seconds.
	const maxClaims = 32 * (failing + healthy)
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

		w.outage = false
		w.send("late0", true)
		w.workUntil("afterwards", maxClaims, among(slices.Collect(maps.Keys(w.waiting)), w.waiting, true), func(n int) {
			for i := 0; steady && i < l.claimSize; i++ {
				w.send(fmt.Sprintf("new%s%s0", letters(n), letters(n/676*l.claimSize+i)), false)
			}
		})
		w.WantValidCursors(w.m)
		// On DynamoDB, an ordered backlog behind slow jobs may move to chains however small its record is.
		mayChain := l.lambda && l.config.Ordering == record.OrderingKey && l.failure == "expiry"
		if wasSplit := w.Cursor(w.m, w.m.Open[0]).Leaves.Version > 0; wasSplit != l.leaves && (l.leaves || !mayChain) {
			t.Errorf("the cursor was split: %v", wasSplit)
		}
	}
}

// A chain with a backlog always has its next message ready.
func TestChainsOfAnOrderedSubscriptionTakeTurns(t *testing.T) {
	const keys, backlog = 8, 1200
	w := newBusyWorker(t, busyLoad{config: record.SubscriptionConfig{Ordering: record.OrderingKey}})
	w.AddKeys(w.m.Open[0], true, strings.Repeat(eachKey(keys, "#key"), backlog)+"other")
	held := w.Claim("a", keys)
	w.Ack("a", w.WantClaim("behind the backlogs", 1, "other"))
	w.WantClaim("while the keys move to chains", 1, "")
	if n := w.CountLeaves(w.m, w.m.Open[0]); n < keys-1 {
		t.Fatalf("%d of %d keys have chains", n, keys)
	}
	w.Ack("a", held)

	turns := make(map[string]int)
	for range 4 * keys {
		w.Advance(busyStep)
		got := w.Claim("a", 1)
		turns[got[0].Body]++
		w.Ack("a", got)
	}
	if len(turns) != keys {
		t.Errorf("got the turns %v, want some for each of %d keys", turns, keys)
	}
}

// With a limit per key, several leaves of one chain can have messages that are due.
func TestFailingMessageStarvesNoLaterLeafOfItsChain(t *testing.T) {
	w := newBusyWorker(t, busyLoad{config: record.SubscriptionConfig{MaxInFlightPerKey: 1000}, leaves: true, claimSize: 1, failure: "release"})
	w.outage = true
	for i := range 120 {
		w.send(fmt.Sprint("k", i), false)
		w.Release("a", w.Claim("a", 1), consumetest.FailFor(time.Hour, ""))
	}
	if n := w.CountLeaves(w.m, w.m.Open[0]); n < 2 {
		t.Fatalf("the key has %d leaves", n)
	}
	w.Advance(time.Hour)
	w.outage = false
	delete(w.waiting, "k0") // it keeps failing
	w.workUntil("behind the first leaf", 32*len(w.waiting), among(slices.Collect(maps.Keys(w.waiting)), w.waiting, true), func(int) {})
}

func TestPostponedMessagesTakeTurns(t *testing.T) {
	postpone := consume.ReleaseOptions{HasDelay: true, Uncounted: true, Reason: queue.ReasonPostponed}
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.AddKeys(m.Open[0], false, "a b c d")
	all := f.WantClaim("the first delivery", 4, "a b c d")
	for i := range 3 {
		f.Release("a", all[i:i+1], postpone)
		f.Advance(time.Millisecond)
	}
	f.Release("a", all[3:], consumetest.FailFor(0, "failed"))

	f.Ack("a", f.WantClaim("the retry", 1, "d"))
	for _, want := range strings.Fields("a b c a b c") {
		f.Release("a", f.WantClaim("the longest postponed", 1, want), postpone)
		f.Advance(time.Millisecond)
	}
}
