package consume_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// turnWorkers are handlers that each claim one job. All jobs take equally long.
type turnWorkers struct {
	*consumetest.Fixture
	m              *catalog.Map
	handlers       int
	lambda, singly bool
	running        []consumetest.Received
}

// eachTurnSetting runs test in every setting. Its argument returns the workers of a new queue.
func eachTurnSetting(t *testing.T, test func(t *testing.T, start func() *turnWorkers)) {
	for _, limit := range []int{0, 3} {
		for _, lambda := range []bool{false, true} {
			for _, handlers := range []int{1, 4, 24} {
				for _, singly := range []bool{false, true} {
					t.Run(fmt.Sprintf("limit %d, lambda %t, %d handlers, singly %t", limit, lambda, handlers, singly), func(t *testing.T) {
						test(t, func() *turnWorkers {
							f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.TuneForDynamoDB = lambda }})
							m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Fair, s.MaxInFlightPerKey = true, limit })
							return &turnWorkers{Fixture: f, m: m, handlers: handlers, lambda: lambda, singly: singly}
						})
					})
				}
			}
		}
	}
}

func (w *turnWorkers) submit(key string, n int) {
	size := 50
	if w.singly {
		size = 1
	}
	for ; n > 0; n -= size {
		w.AddKeys(w.m.Open[0], false, strings.Repeat(key+" ", min(n, size)))
	}
}

// next starts a job and returns its key, or "" if none is left. It first ends the oldest jobs as necessary.
func (w *turnWorkers) next() string {
	for blocked := false; ; blocked = true {
		if len(w.running) == w.handlers || blocked && len(w.running) > 0 {
			w.Ack("a", w.running[:1])
			w.running = w.running[1:]
		} else if blocked {
			return ""
		}
		w.Advance(time.Second)
		if w.lambda {
			w.Restart()
		}
		if got := w.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Visibility: time.Hour}); len(got) > 0 {
			w.running = append(w.running, got...)
			return got[0].Body
		}
	}
}

// turnsUntil returns how many jobs start up to and including the nth of key.
func (w *turnWorkers) turnsUntil(key string, n int) (turns int) {
	w.T.Helper()
	for ; n > 0; turns++ {
		switch w.next() {
		case key:
			n--
		case "":
			w.T.Fatalf("%d jobs of %s were not delivered", n, key)
		}
	}
	return turns
}

func TestFairnessStartsWithTheSecondJob(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		for _, busy := range [][]int{{2}, {3}, {9}, {19}, {20}, {120}, {5, 5, 5}, {19, 19}, {120, 19}, {60, 60}} {
			w := start()
			for i, n := range busy {
				w.submit("busy"+letters(i), n)
			}
			w.submit("quiet", 1)
			if turn := w.turnsUntil("quiet", 1); turn > len(busy)+1 {
				t.Errorf("behind %v jobs, the quiet key has turn %d", busy, turn)
			}
			w.WantValidCursors(w.m)
		}
	})
}

// Some claims keep the order of the log, so only the sum of several waits has a bound.
func TestQuietKeysPassBusyOnesThatAreRunning(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		const rounds = 10
		w, turns := start(), 0
		w.submit("busy", 100)
		w.turnsUntil("busy", w.handlers)
		for i := range rounds {
			w.submit("busy", 15)
			w.submit("quiet"+letters(i), 1)
			turns += w.turnsUntil("quiet"+letters(i), 1)
		}
		if turns > 4*rounds {
			t.Errorf("%d quiet keys took %d turns", rounds, turns)
		}
	})
}

// The key in the middle is passed over for the last one, but must not end up behind the first one's backlog.
func TestQuietKeyWithSeveralJobsKeepsItsTurns(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		for _, backlog := range []int{90, 300} {
			w := start()
			w.submit("busy", backlog)
			w.submit("several", 12)
			w.submit("quiet", 1)
			turns := w.turnsUntil("several", 12)
			if turns > 48 {
				t.Errorf("beside %d jobs, 12 others took %d turns", backlog, turns)
			}
		}
	})
}

func TestBusyKeysTakeFairTurns(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		for _, backlog := range []int{19, 150} {
			w, keys := start(), []string{"x", "y", "z"}
			for _, key := range keys {
				w.submit(key, backlog)
			}
			var started []string
			for range 18 {
				started = append(started, w.next())
			}
			if slices.ContainsFunc(keys, func(key string) bool { return !slices.Contains(started, key) }) {
				t.Errorf("with %d jobs each, the turns are %v", backlog, started)
			}
			w.WantValidCursors(w.m)
		}
	})
}

func TestQuietKeysDoNotStarveABusyOne(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		w := start()
		w.submit("busy", 4)
		for turn, left := 0, 4; left > 0; turn++ {
			if turn == 300 {
				t.Fatalf("%d jobs of the busy key are left", left)
			}
			w.submit("quiet"+letters(turn), 1)
			if w.next() == "busy" {
				left--
			}
		}
	})
}

func TestFairClaimTakesFirstJobsBeforeSecondOnes(t *testing.T) {
	for kind, config := range consumetest.FairKinds() {
		f, m := consumetest.NewWithConfig(t, config)
		f.AddKeys(m.Open[0], false, "a1 a2 a3 a4 b1 b2 b3 c1 -1")
		f.WantClaim(kind, 4, "a1 b1 c1 -1")
	}
}

// The key does not count as a flood, because the others have nearly as many messages.
func TestLongRunBeforeAnEvenLoadTakesFairTurns(t *testing.T) {
	f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
	f.AddKeys(m.Open[0], false, strings.Repeat("largest ", 55)+strings.Repeat(eachKey(20, "#key"), 48))
	keys := make(map[string]bool)
	for _, msg := range f.Claim("a", 10) {
		keys[msg.Body] = true
	}
	if len(keys) != 10 {
		t.Errorf("claimed the keys %v, want 10 different ones", keys)
	}
}

func TestFairTurnsDeliverEachJobOnceFromBoundedRecords(t *testing.T) {
	eachTurnSetting(t, func(t *testing.T, start func() *turnWorkers) {
		w, random, left := start(), seed.Rand(t), make(map[string]int)
		for step := 0; ; step++ {
			if step < 200 && step%3 == 0 {
				key, n := letters(random.IntN(1+random.IntN(30))), 1+random.IntN(1+random.IntN(30))
				w.submit(key, n)
				left[key] += n
			}
			key := w.next()
			if key == "" && step >= 200 {
				break
			}
			left[key]--
			if size := w.Cursor(w.m, w.m.Open[0]).EstimatedSize(); size > 8<<10 {
				t.Fatalf("after %d steps, the first record has %d bytes", step, size)
			}
		}
		for key, n := range left {
			if key != "" && n != 0 {
				t.Errorf("key %s has %d more jobs than deliveries", key, n)
			}
		}
		w.WantValidCursors(w.m)
	})
}

func TestFairnessKeepsTheOrderOfAnEvenMix(t *testing.T) {
	for _, keys := range []int{1, 50, 600} {
		f, m := consumetest.NewWithConfig(t, record.SubscriptionConfig{Fair: true})
		for i := range 600 {
			f.AddKeys(m.Open[0], false, letters(i%keys))
		}
		for at := queue.Offset(0); at < 600; at += 4 {
			got := f.Claim("a", 4)
			consumetest.WantOffsets(t, fmt.Sprint(keys, " keys"), got, consumetest.Span(at, at+4)...)
			f.Ack("a", got)
		}
	}
}
