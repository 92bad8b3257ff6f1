package produce_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const window = 5 * time.Minute

func dedupWorld(t *testing.T, window time.Duration) *world {
	w := newWorld(t)
	w.topic("t", topics.Config{DedupWindow: window, Delays: record.DelaysAllowed})
	return w
}

// named makes a message of each word, which is its body and its dedup id; the first letter is its key. A word with + is delayed, and
// one with - has no id.
func named(words string) produce.Request {
	req := produce.Request{Topic: "t"}
	for word := range strings.FieldsSeq(words) {
		m := produce.Message{Key: []byte(word[:1]), Body: []byte(word), DedupID: word}
		if strings.Contains(word, "+") {
			m.Delay, m.HasDelay = time.Minute, true
		}
		if strings.Contains(word, "-") {
			m.DedupID = ""
		}
		req.Messages = append(req.Messages, m)
	}
	return req
}

func duplicates(a produce.Result) (out string) {
	for _, r := range a.Runs {
		out += strings.Repeat(map[bool]string{true: "D", false: "."}[r.Duplicate], r.Count)
	}
	return out
}

// another is a process under plan; the world's own reads stay free of faults.
func (w *world) another(plan *fault.Plan) *produce.Service {
	other := *w
	return other.process(fault.Meta(w.meta, plan), fault.Blob(w.blob, plan))
}

func (w *world) segments() *topics.Map {
	m, err := w.topics.Reload(w.t.Context(), "t")
	w.must(nil, err)
	return m
}

func (w *world) must(_ any, err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) split() {
	s := scale.New(scale.Deps{Meta: w.meta, Topics: w.topics, IDs: w.ids, Clock: w.clock})
	w.must(s.Split(w.t.Context(), scale.SplitRequest{Topic: "t", Segment: w.segments().Route(queue.SlotOf([]byte("a"))).ID, Into: 4}))
}

// ledger has the id that each body was answered with.
type ledger struct {
	*world
	mu sync.Mutex
	of map[string]string
}

// send reports whether all messages were accepted.
func (l *ledger) send(p *produce.Service, req produce.Request) bool {
	a, err := p.Produce(l.t.Context(), req)
	l.mu.Lock()
	defer l.mu.Unlock()
	ok := err == nil
	for i, id := range ids(a) {
		switch body := string(req.Messages[i].Body); {
		case strings.HasPrefix(id, "error"):
			ok = false
		case l.of[body] != "" && l.of[body] != id:
			l.t.Errorf("%s was answered with %s, and with %s", body, l.of[body], id)
		default:
			l.of[body] = id
		}
	}
	return ok
}

// check wants the topic to have n messages, each where it was said to be, and those of a key in the order of their bodies.
func (l *ledger) check(n int) {
	l.t.Helper()
	have, m := l.bodies("t"), l.segments()
	for _, d := range l.entries("t") {
		for i := range d.Ref.Count {
			have["delayed "+queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: i}.String()] = "+"
		}
	}
	if len(have) != n || len(l.of) != n {
		l.t.Fatalf("want %d messages; stored are %v, answered %v", n, have, l.of)
	}
	last := make(map[byte]string)
	for _, body := range slices.Sorted(maps.Keys(l.of)) {
		stored := have[l.of[body]]
		if delete(have, l.of[body]); stored == "+" && strings.Contains(body, "+") {
			continue
		}
		seg, offset, _ := strings.Cut(l.of[body], "-")
		place := fmt.Sprintf("%9d%9s", m.Segment(queue.SegmentID(seg)).Epoch, offset)
		if stored != body || place < last[body[0]] {
			l.t.Errorf("%s is said to be at %s, which has %q; its predecessor is at %s", body, place, stored, last[body[0]])
		}
		last[body[0]] = place
	}
}

func TestDedupWindow(t *testing.T) {
	w := dedupWorld(t, window)
	first := w.produce(named("a1 b1+ a1 c-"))
	w.now = w.now.Add(window - time.Millisecond)
	second := w.produce(named("a1 b1+ a2 c-"))
	if got := duplicates(first) + duplicates(second); got != "..D.DD.." || ids(first)[0] != ids(first)[2] ||
		!slices.Equal(ids(first)[:2], ids(second)[:2]) || !slices.Equal(times(first)[:2], times(second)[:2]) {
		t.Errorf("%s: %+v, then %+v", got, first, second)
	}
	w.now = w.now.Add(time.Millisecond)
	if got := duplicates(w.produce(named("a1 b1+ a2"))); got != "..D" || len(w.bodies("t")) != 5 {
		t.Errorf("after the window: %s, %v", got, w.bodies("t"))
	}
	const records = 3 + 5 // ids and commits
	if n := w.meta.(*memmeta.Store).Sweep(queue.Clock(w.clock).Millis().Add(window + 16*time.Minute)); n != records {
		t.Errorf("%d records expire, want %d", n, records)
	}
}

func TestDedupScopeAndRefusals(t *testing.T) {
	w := dedupWorld(t, window)
	for perKey, want := range map[bool]string{false: "..DD", true: "...D"} {
		req := named("a0 a1 b1 a2")
		req.Messages[0].TTL = -1 // a refused message does not use its id up
		for i := range req.Messages {
			req.Messages[i].DedupID, req.Messages[i].DedupPerKey = "same", perKey
		}
		if got := duplicates(w.produce(req)); got != want {
			t.Errorf("per key %v: %s, want %s", perKey, got, want)
		}
	}
	req := named("a3")
	req.ExpectedOffset = map[queue.SegmentID]queue.Offset{w.segments().Open[0].ID: 3}
	if _, err := w.Produce(t.Context(), req); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("with expected_offset: %v", err)
	}
	for i, words := range []string{"a4", "a4 a5"} {
		req = named(words)
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		if _, err := w.Produce(t.Context(), req); queue.Is(err, queue.KindConflict) != (i == 1) {
			t.Errorf("sequence 1 for %s: %v", words, err)
		}
	}
}

func TestDedupCost(t *testing.T) {
	off, on := dedupWorld(t, 0), dedupWorld(t, window)
	for _, c := range []struct {
		w        *world
		words    string
		sequence uint64
		want     map[string]int64
	}{
		{off, "a1 a1", 1, map[string]int64{"put payload": 1, "append": 1}},
		{on, "a- b-", 1, map[string]int64{"put payload": 1, "append": 1}},
		{on, "a1 a2 a3 b-", 0, map[string]int64{"get all": 1, "put dedup": 3, "put payload": 1, "append": 1, "put dedup outcome": 1}},
		{on, "a1 a2 a3", 0, map[string]int64{"get all dedup": 1, "get all dedup outcome": 1}},
		{on, "a4 a2 a5", 0, map[string]int64{"get all dedup": 1, "get all dedup outcome": 1, "put dedup": 2, "put payload": 1, "append": 1, "put dedup outcome": 1}},
		{on, "a6 b-", 2, map[string]int64{"get": 1, "put attempt": 1, "get all": 1, "put dedup": 2, "put payload": 1, "append": 1, "put dedup outcome": 1}},
	} {
		req, before := named(c.words), c.w.meter.Snapshot()
		if c.sequence > 0 {
			req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: c.sequence}
		}
		c.w.produce(req)
		cost := c.w.meter.Snapshot().Sub(before)
		others := cost.Total().Ops
		for op, n := range c.want {
			if cost.Ops(op) != n {
				t.Errorf("%s: %d of %q, want %d", c.words, cost.Ops(op), op, n)
			}
			others -= n
		}
		if others != 0 {
			t.Errorf("%s costs\n%s", c.words, cost)
		}
	}
	if head, err := on.log.Head(t.Context(), on.segments().Open[0].ID); err != nil || len(head.Producers) != 2 || len(head.Tail) != 4 {
		t.Errorf("want the producers of caller and process, and a ref for each call: %+v, %v", head, err)
	}
}

// TestDedupEachStep fails a call at each step. Another one overlaps it, and then it is repeated.
func TestDedupEachStep(t *testing.T) {
	nothing := func(*world) {}
	turn := func(to time.Duration) func(*world) {
		return func(w *world) {
			w.must(w.topics.Update(w.t.Context(), "t", wire.TopicPatch{DedupWindow: new(to.Seconds())}))
		}
	}
	producer, key := produce.Idempotency{ProducerID: "p", Sequence: 1}, produce.Idempotency{IdempotencyKey: "k"}
	for name, c := range map[string]struct {
		window        time.Duration
		guard         produce.Idempotency
		first, second string
		between       func(*world)
	}{
		"plain":          {window, produce.Idempotency{}, "a1 a2 b1 c+", "a1 b1 b2 c+", nothing},
		"split":          {window, produce.Idempotency{}, "a1 a2 b1 c+", "a1 b1 b2", (*world).split},
		"producer":       {window, producer, "a1 a2- b1 c+-", "a1 b1 b2", (*world).split},
		"key":            {window, key, "a1 a2- b1 c+-", "a1 b1 b2", nothing},
		"window is over": {time.Second, producer, "a1 a2- b1 c+", "d1", nothing},
		"turned on":      {0, producer, "a1 a2- b1 c1", "d1", turn(window)},
		"turned off":     {window, producer, "a1 a2- b1 c1", "d1", turn(0)},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				synctest.Test(t, func(t *testing.T) {
					l := &ledger{world: dedupWorld(t, c.window), of: make(map[string]string)}
					req := named(c.first)
					req.Idempotency = c.guard
					l.send(l.another(plan), req)
					c.between(l.world)
					l.now = l.now.Add(queue.CommitTimeout)
					if !l.send(l.Service, named(c.second)) || !l.send(l.Service, req) {
						t.Error("a call without faults fails")
					}
					plan.Release()
					l.check(5)
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat, fault.Throttle)...)
		})
	}
}

// TestDedupOvertaken lets a whole call pass before each step of another one.
func TestDedupOvertaken(t *testing.T) {
	for _, split := range []bool{false, true} {
		for step, reached := 1, true; reached; step++ {
			synctest.Test(t, func(t *testing.T) {
				l := &ledger{world: dedupWorld(t, window), of: make(map[string]string)}
				plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
					if split {
						l.split()
					}
					l.send(l.Service, named("a1 b1 b2 c+"))
				}}, fault.Rule{Nth: step, Fault: fault.Delay})
				if !l.send(l.another(plan), named("a1 a2 a3- b1 c+ d+")) {
					t.Errorf("step %d: the call fails\n%s", step, plan.Trace())
				}
				if reached = len(plan.Fired()) > 0; reached {
					l.check(7)
				}
			})
		}
	}
}

// TestDedupRaces has processes on a slow store send the same messages, each in batches of its own size.
func TestDedupRaces(t *testing.T) {
	var words []string
	for i := range 60 {
		words = append(words, fmt.Sprintf("%c%02d%s", 'a'+i%5, i, strings.Repeat("+", i%7/6)))
	}
	synctest.Test(t, func(t *testing.T) {
		l := &ledger{world: dedupWorld(t, window), of: make(map[string]string)}
		slow := fault.Options{Before: func(context.Context) { time.Sleep(rand.N(10 * time.Millisecond)) }}
		var wg sync.WaitGroup
		for size := 3; size < 11; size++ {
			p := l.another(fault.NewPlan(slow, fault.Rule{Op: "append", Nth: size / 2, Fault: fault.FailAfter}, fault.Rule{Fault: fault.Delay}))
			wg.Go(func() {
				for some := range slices.Chunk(words, size) {
					req := named(strings.Join(some, " "))
					for tries := 0; !l.send(p, req); tries++ {
						if tries == 2 {
							t.Errorf("%v does not get through", some)
							return
						}
					}
				}
			})
		}
		for range 3 {
			time.Sleep(100 * time.Millisecond)
			l.split()
		}
		wg.Wait()
		l.check(len(words))
	})
}

// TestDedupWithoutOutcome repeats a message whose process died right after the append.
func TestDedupWithoutOutcome(t *testing.T) {
	for name, age := range map[string]time.Duration{"message dropped": time.Minute, "producer forgotten": time.Hour} {
		t.Run(name, func(t *testing.T) {
			w := dedupWorld(t, 24*time.Hour)
			_, _ = w.another(fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Fault: fault.CrashAfter})).Produce(t.Context(), named("a1 a2"))
			w.now = w.now.Add(age)
			for range queue.RollRefs - 1 {
				w.produce(named("b-"))
			}
			seg := w.segments().Open[0].ID
			if age < queue.ProducerWindow {
				w.must(w.meta.Apply(t.Context(), record.Truncate{Segment: seg, Start: queue.RollRefs + 1}))
			}
			if a := w.produce(named("a2")); duplicates(a) != "D" || ids(a)[0] != string(seg)+"-1" {
				t.Errorf("%+v", a)
			}
		})
	}
}

func TestDedupAfterSeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := dedupWorld(t, window)
		req := named("a1 b+ c-")
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		stale := w.another(fault.NewPlan(fault.Options{}))
		first, err := stale.Produce(t.Context(), req)
		w.must(nil, err)
		w.must(w.topics.MarkSealed(t.Context(), "t", false))
		if again := w.produce(req); !slices.Equal(ids(first), ids(again)) {
			t.Errorf("%v, then %v", ids(first), ids(again))
		}
		if _, err := stale.Produce(t.Context(), named("a2")); !queue.Is(err, queue.KindSealed) {
			t.Errorf("a new message: %v", err)
		}
	})
}

func TestDedupLargeCalls(t *testing.T) {
	l := &ledger{world: dedupWorld(t, window), of: make(map[string]string)}
	for _, step := range []int{3, 1} {
		req := named("")
		for i := 0; i < 300; i += step {
			pair := named(fmt.Sprintf("%c%03d z%d+", 'a'+i%3, i, i)).Messages
			pair[1].Delay += time.Duration(i) * time.Second
			req.Messages = append(req.Messages, pair...)
		}
		l.send(l.Service, req)
	}
	l.check(600)
}

func TestDedupSince(t *testing.T) {
	for name, c := range map[string]struct {
		since time.Duration // from the first call
		want  string
	}{
		"at the first call":      {0, "D"},
		"between the calls":      {time.Millisecond, "."},
		"the clock was set back": {time.Hour, "D"},
	} {
		t.Run(name, func(t *testing.T) {
			w := dedupWorld(t, window)
			p, req := w.process(w.meta, w.blob), named("a1")
			req.DedupSince = queue.MillisOf(w.now.Add(c.since))
			for _, want := range []string{".", c.want, "D"} {
				if got, err := p.Produce(t.Context(), req); err != nil || duplicates(got) != want {
					t.Fatalf("got %q, %v; want %q", duplicates(got), err, want)
				}
				w.now = w.now.Add(time.Second)
			}
		})
	}
}
