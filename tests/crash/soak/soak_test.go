//go:build linux

package soak

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	// smallDisk is enough for a few minutes, and largeDisk for any duration. A full disk uses that much memory.
	smallDisk, largeDisk = 256 << 20, 1 << 30
	// stormy and calm are the load durations of the two kinds of round. A calm round has no restarts, so the compactor,
	// which runs every two minutes, works under load.
	stormy, calm = 40 * time.Second, 130 * time.Second
	// patience limits the drain phase of a round. It must cover the visibility timeout at the largest clock shift.
	patience = 90 * time.Second
	// longRounds is how many rounds a long topic lives for.
	longRounds = 4
)

// TestSoak runs for SPILLWAY_SOAK (default 10s). It prints its seed, and SPILLWAY_SEED sets it. The scheduling order is
// not reproducible.
func TestSoak(t *testing.T) {
	span, err := time.ParseDuration(cmp.Or(os.Getenv("SPILLWAY_SOAK"), "10s"))
	if err != nil {
		t.Fatalf("SPILLWAY_SOAK: %v", err)
	}
	s := newSoak(t, seed.Fresh(t), span)
	t.Logf("duration: %v", span)
	var reporter sync.WaitGroup
	reporter.Go(s.report)
	defer func() { s.cancel(); reporter.Wait() }()
	end := s.start.Add(span - min(25*time.Second, span/8)) // leave time for the last round to drain
	s.long = []*lane{
		s.makeLane("long.work", 0, subscription{name: "keyed", keyed: true}, subscription{name: "loose"}),
		s.makeLane("long.later", s.slow, subscription{name: "loose"}),
	}
	for time.Now().Before(end) && !t.Failed() {
		s.runRound(end)
	}
	s.close(span)
	s.line("end")
	t.Logf("on full disks %d produce requests were rejected and %d acks succeeded", s.full, s.acked)
	if s.in() == 0 || s.out() == 0 || s.full == 0 && s.faultCounts["full"] > 0 && s.disk.mounted {
		s.fail("too little activity: %d in, %d out, %d rejected on a full disk", s.in(), s.out(), s.full)
	}
	if t.Failed() {
		t.Log(s.failureReport())
	}
}

func diskFor(span time.Duration) int64 {
	if span <= 10*time.Minute {
		return smallDisk
	}
	return largeDisk
}

// soak is one run of the test.
type soak struct {
	t      *testing.T
	ctx    context.Context
	cancel context.CancelFunc
	start  time.Time
	seed   uint64
	server *process.Server
	clock  *clock
	disk   *disk
	admin  *client.Client
	count  *counters
	// dice chooses the faults. The load uses separate random streams.
	dice    *rand.Rand
	streams uint64
	longest time.Duration // of a freeze
	began   time.Duration // the shift at the beginning of the round

	probes int
	// probeTopic is where probes go.
	probeTopic string
	deck       []fault // the upcoming faults
	// full counts rejections caused by a full disk, and acked the acks confirmed while it was full.
	full, acked int
	// slow is the maximum delay of messages on the long topic.
	slow time.Duration
	long []*lane

	mu          sync.Mutex // guards all below
	round       int
	live        []*lane
	done        [2]int // messages in and out of lanes that are gone
	faultCounts map[string]int
	events      []string
}

func newSoak(t *testing.T, seed uint64, span time.Duration) *soak {
	s := &soak{
		t: t, start: time.Now(), seed: seed, dice: rand.New(rand.NewPCG(seed, 0)), clock: newClock(t), disk: newDisk(t, diskFor(span)),
		count: &counters{by: map[string]int{}}, faultCounts: map[string]int{}, longest: min(time.Minute, max(2*time.Second, span/30)),
		slow: min(20*time.Second, max(2*time.Second, span/10)),
	}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	s.ctx, s.cancel = ctx, cancel
	s.server = process.NewWith(t, process.Options{
		Build: []string{"-overlay", overlay(t), "./testdata/server"},
		Args:  func(addr, data string) []string { return []string{addr, data, s.clock.path} },
		Data:  s.disk.data(),
	})
	s.beginFull()
	s.admin = s.client()
	s.renewProbe("probe")
	s.start = time.Now()
	return s
}

// runRound runs one round.
func (s *soak) runRound(end time.Time) {
	s.mu.Lock()
	s.round++
	round := s.round
	s.mu.Unlock()
	s.began, _ = s.clock.shift()
	prefix := fmt.Sprintf("round%d.", round)
	fresh := []*lane{
		s.makeLane(prefix+"work", 0, subscription{name: "keyed", keyed: true}, subscription{name: "mortal", dead: true},
			subscription{name: "again", replayed: true}, subscription{name: "handled", handled: true}),
		s.makeLane(prefix+"later", s.slow/2, subscription{name: "loose"}),
	}
	lanes := slices.Concat(fresh, s.long)
	s.mu.Lock()
	s.live = lanes
	s.mu.Unlock()

	restarts, span := true, stormy
	if round%2 == 0 {
		restarts, span = false, calm
	}
	until := time.Now().Add(span)
	if end.Before(until) {
		until = end
	}
	ctx, cancel := context.WithDeadline(s.ctx, until.Add(patience))
	defer cancel()
	r := s.begin(ctx, lanes)
	s.storm(until, restarts)
	// Advance the clock so that no claim is dated in the future, and the data that the last round deleted is due for
	// removal.
	_, most := s.clock.shift()
	s.clock.set(most + queue.GracePeriod + time.Minute)
	if err := s.probe(); err != nil {
		s.fail("at rest no message goes through: %v", err)
	}
	r.finish(lanes)
	for _, l := range fresh {
		s.remove(l)
	}
	s.renewProbe(prefix + "probe")
	if round%longRounds == 0 {
		for _, l := range s.long {
			s.remove(l)
		}
		s.long = []*lane{
			s.makeLane(fmt.Sprintf("long%d.work", round), 0, subscription{name: "keyed", keyed: true}, subscription{name: "loose"}),
			s.makeLane(fmt.Sprintf("long%d.later", round), s.slow, subscription{name: "loose"}),
		}
	}
	s.clock.forget(time.Now().Add(-time.Hour))
	s.bounds()
}

// storm injects one fault after another.
func (s *soak) storm(until time.Time, restarts bool) {
	for !s.t.Failed() {
		rest := time.Duration(1000+s.dice.IntN(4000)) * time.Millisecond
		if time.Now().Add(rest).After(until) {
			_ = pause(s.ctx, time.Until(until))
			return
		}
		_ = pause(s.ctx, rest)
		s.inject(s.nextFault(restarts))
	}
}

// nextFault returns the next fault from a shuffled list, so that even a short run includes every kind.
func (s *soak) nextFault(restarts bool) fault {
	for {
		if len(s.deck) == 0 {
			s.deck = faults()
			s.dice.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
		}
		f := s.deck[0]
		s.deck = s.deck[1:]
		if restarts || !f.restarts {
			return f
		}
	}
}

// remove deletes the topics of a lane.
func (s *soak) remove(l *lane) {
	s.mu.Lock()
	s.done[0] += l.ledger.in
	s.done[1] += l.ledger.out
	s.live = without(s.live, l)
	s.mu.Unlock()
	topics := []string{l.topic()}
	for _, sub := range l.subs {
		if sub.dead {
			topics = append(topics, l.deadLetterTopic())
		}
	}
	for _, topic := range topics {
		s.must(s.admin.DeleteTopic(s.ctx, topic))
	}
}

func without(all []*lane, l *lane) []*lane {
	var out []*lane
	for _, other := range all {
		if other != l {
			out = append(out, other)
		}
	}
	return out
}

// client returns a client without retries, because retries would hide errors that this test must see.
func (s *soak) client() *client.Client { return s.clientWithAttempts(1) }

func (s *soak) clientWithAttempts(attempts int) *client.Client {
	c, err := client.New(s.server.URL(), client.Options{
		HTTPClient: &http.Client{Transport: s.server.Pool},
		Retry:      client.RetryPolicy{Attempts: attempts, MinDelay: 10 * time.Millisecond, MaxDelay: time.Second},
	})
	s.must(err)
	return c
}

// rng returns an independent source of random numbers.
func (s *soak) rng() *rand.Rand {
	s.streams++
	return rand.New(rand.NewPCG(s.seed, 100+s.streams))
}

func (s *soak) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%v\n%s", err, s.failureReport())
	}
}

// fail records a violated guarantee.
func (s *soak) fail(format string, args ...any) {
	s.mu.Lock()
	round := s.round
	s.mu.Unlock()
	s.t.Errorf("round %d, %s: %s", round, time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// note records a fault for the failure report, which keeps the most recent ones.
func (s *soak) note(name, what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faultCounts[name]++
	const enough = 60
	s.events = append(s.events, what)
	s.events = s.events[max(0, len(s.events)-enough):]
}

// failureReport returns the report that a failure prints.
func (s *soak) failureReport() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("SPILLWAY_SEED=%d; the last faults:\n%s", s.seed, strings.Join(s.events, "\n"))
}

// counters counts the errors that clients received, by code. It is safe for concurrent use.
type counters struct {
	mu sync.Mutex // guards by
	by map[string]int
}

func (c *counters) addError(err error) {
	if err == nil {
		return
	}
	code := "no response"
	api, ok := errors.AsType[*client.APIError](err)
	if ok {
		code = string(api.Code)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.by[code]++
}

func (c *counters) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return listed(c.by)
}

// listed formats counts as "a 1, b 2".
func listed(counts map[string]int) string {
	var out []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		out = append(out, fmt.Sprintf("%s %d", name, counts[name]))
	}
	return strings.Join(out, ", ")
}
