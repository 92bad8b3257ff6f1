package produce_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const window = 5 * time.Minute

func newDedupFixture(t *testing.T, window time.Duration) *fixture {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DedupWindow: window, Delays: record.DelaysAllowed})
	return f
}

// inSteps makes a process write reservations, appends and outcomes separately, as on DynamoDB and in earlier versions.
func inSteps(d *system.Deps) { d.Profile.TuneForDynamoDB = true }

func inTransactions(d *system.Deps) { d.Profile.TuneForDynamoDB = false }

// requestOf returns a request with one message for each word. The word is the message's body and dedup id, and its
// first letter is the key. A word with + is delayed, and a word with - has no dedup id.
func requestOf(words string) produce.Request {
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

// duplicates returns one character for each message: D for a duplicate, and a dot otherwise.
func duplicates(a produce.Result) (out string) {
	for _, r := range a.Runs {
		out += strings.Repeat(map[bool]string{true: "D", false: "."}[r.Duplicate], r.Count)
	}
	return out
}

func (f *fixture) split() {
	f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Route(queue.SlotOf([]byte("a"))).ID, Into: 4}))
}

// ledger records the message id that was reported for each body.
type ledger struct {
	*fixture
	mu   sync.Mutex
	idOf map[string]string
}

// send produces req, records the ids, and reports whether all messages were accepted.
func (l *ledger) send(p *produce.Service, req produce.Request) bool {
	a, err := p.Produce(l.t.Context(), req)
	l.mu.Lock()
	defer l.mu.Unlock()
	ok := err == nil
	for i, id := range ids(a) {
		switch body := string(req.Messages[i].Body); {
		case strings.HasPrefix(id, "error"):
			ok = false
		case l.idOf[body] != "" && l.idOf[body] != id:
			l.t.Errorf("%s got two ids: %s and %s", body, l.idOf[body], id)
		default:
			l.idOf[body] = id
		}
	}
	return ok
}

// check verifies that the topic has n messages, that each has the reported id, and that those of one key are ordered by
// body.
func (l *ledger) check(n int) {
	l.t.Helper()
	have, m := l.bodies("t"), l.Topic("t")
	for _, d := range l.entries("t") {
		for i := range d.Ref.Count {
			have["delayed "+queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: i}.String()] = "+"
		}
	}
	if len(have) != n || len(l.idOf) != n {
		l.t.Fatalf("want %d messages, got %v stored and %v reported", n, have, l.idOf)
	}
	last := make(map[byte]string)
	for _, body := range slices.Sorted(maps.Keys(l.idOf)) {
		stored := have[l.idOf[body]]
		delete(have, l.idOf[body])
		if stored == "+" && strings.Contains(body, "+") {
			continue
		}
		seg, offset, _ := strings.Cut(l.idOf[body], "-")
		place := fmt.Sprintf("%9d%9s", m.Segment(queue.SegmentID(seg)).Epoch, offset)
		if stored != body || place < last[body[0]] {
			l.t.Errorf("%s was reported at %s, which holds %q; its predecessor is at %s", body, place, stored, last[body[0]])
		}
		last[body[0]] = place
	}
}

func TestDedupWindow(t *testing.T) {
	f := newDedupFixture(t, window)
	first := f.mustProduce(requestOf("a1 b1+ a1 c-"))
	f.Advance(window - time.Millisecond)
	second := f.mustProduce(requestOf("a1 b1+ a2 c-"))
	if got := duplicates(first) + duplicates(second); got != "..D.DD.." || ids(first)[0] != ids(first)[2] ||
		!slices.Equal(ids(first)[:2], ids(second)[:2]) || !slices.Equal(times(first)[:2], times(second)[:2]) {
		t.Errorf("got duplicates %s, want ..D.DD.. with the originals' ids; results %+v and %+v", got, first, second)
	}
	f.Advance(time.Millisecond)
	if got := duplicates(f.mustProduce(requestOf("a1 b1+ a2"))); got != "..D" || len(f.bodies("t")) != 5 {
		t.Errorf("after the window: got %s and messages %v, want ..D and 5 messages", got, f.bodies("t"))
	}
	const records = 3 + 5 // ids and commits
	if n := f.Records.Sweep(f.Millis().Add(window + 16*time.Minute)); n != records {
		t.Errorf("%d records expire, want %d", n, records)
	}
}

func TestDedupScopesAndRejections(t *testing.T) {
	f := newDedupFixture(t, window)
	for perKey, want := range map[bool]string{false: "..DD", true: "...D"} {
		req := requestOf("a0 a1 b1 a2")
		req.Messages[0].TTL = -1 // a rejected message does not reserve its id
		for i := range req.Messages {
			req.Messages[i].DedupID, req.Messages[i].DedupPerKey = "same", perKey
		}
		if got := duplicates(f.mustProduce(req)); got != want {
			t.Errorf("per key %v: %s, want %s", perKey, got, want)
		}
	}
	req := requestOf("a3")
	req.ExpectedOffset = map[queue.SegmentID]queue.Offset{f.Topic("t").Open[0].ID: 3}
	if _, err := f.Produce.Produce(t.Context(), req); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("with expected_offset: got %v, want Invalid", err)
	}
	for i, words := range []string{"a4", "a4 a5"} {
		req = requestOf(words)
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		if _, err := f.Produce.Produce(t.Context(), req); queue.Is(err, queue.KindConflict) != (i == 1) {
			t.Errorf("sequence 1 for %s: got %v, want a conflict only for the second request", words, err)
		}
	}
}

func TestDedupCost(t *testing.T) {
	f := newDedupFixture(t, window)
	for _, c := range []struct {
		words string
		calls int64
		want  string
	}{
		{"a1 a2 a3 b-", 2, "append 1, get all head 1, put dedup 3, put dedup outcome 1, put payload 1, transact 1"},
		{"a1 a2 a3", 2, "get all dedup outcome 1, get all head 1"},
		{"a4 a2", 3, "append 1, get all dedup outcome 1, get all head 1, put dedup 1, put dedup outcome 1, put payload 1, transact 1"},
	} {
		cost := f.Count(func() { f.WantOps(c.words, c.want, func() { f.mustProduce(requestOf(c.words)) }) })
		if got := cost.Total().Calls; got != c.calls {
			t.Errorf("%s: got %d store calls, want %d", c.words, got, c.calls)
		}
	}
	if head, err := f.Produce.Log.Head(t.Context(), f.Topic("t").Open[0].ID); err != nil || len(head.Producers) != 1 {
		t.Errorf("got head %+v, %v; want one producer", head, err)
	}
}

func TestDedupCostInSteps(t *testing.T) {
	off, on := newDedupFixture(t, 0), newDedupFixture(t, window)
	on.Restart(inSteps)
	on.Topic("t")
	for _, c := range []struct {
		f        *fixture
		words    string
		sequence uint64
		want     map[string]int64
	}{
		{off, "a1 a1", 1, map[string]int64{"put payload": 1, "append": 1}},
		{on, "a- b-", 1, map[string]int64{"put payload": 1, "append": 1}},
		{on, "a1 a2 a3 b-", 0, map[string]int64{"get all": 1, "put dedup": 3, "put payload": 1, "append": 1, "put dedup outcome": 1}},
		{on, "a1 a2 a3", 0, map[string]int64{"get all dedup": 1, "get all dedup outcome": 1}},
		{on, "a4 a2 a5", 0, map[string]int64{
			"get all dedup": 1, "get all dedup outcome": 1, "put dedup": 2, "put payload": 1, "append": 1, "put dedup outcome": 1,
		}},
		{on, "a6 b-", 2, map[string]int64{
			"get": 1, "put attempt": 1, "get all": 1, "put dedup": 2, "put payload": 1, "append": 1, "put dedup outcome": 1,
		}},
	} {
		req, before := requestOf(c.words), c.f.Meter.Snapshot()
		req.Copies = c.f == off
		if c.sequence > 0 {
			req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: c.sequence}
		}
		c.f.mustProduce(req)
		cost := c.f.Meter.Snapshot().Sub(before)
		others := cost.Total().Ops
		for op, n := range c.want {
			if cost.Ops(op) != n {
				t.Errorf("%s: %d of %q, want %d", c.words, cost.Ops(op), op, n)
			}
			others -= n
		}
		if others != 0 {
			t.Errorf("%s: got store calls\n%s\nwant only %v", c.words, cost, c.want)
		}
	}
	if head, err := on.Produce.Log.Head(t.Context(), on.Topic("t").Open[0].ID); err != nil || len(head.Producers) != 2 || len(head.Tail) != 4 {
		t.Errorf("got head %+v, %v; want the caller's and the process's producer, and 4 refs", head, err)
	}
}

func TestDedupSurvivesLostResponses(t *testing.T) {
	checkDedupUnderFaults(t, fault.FailAfter)
}

func TestDedupSurvivesFaultAtEachStep_Slow(t *testing.T) {
	checkDedupUnderFaults(t, append(fault.DefaultFaults(), fault.Late, fault.Repeat, fault.Throttle)...)
}

// A request fails at each of its store calls. Then an overlapping request runs, and then the first one is retried.
func checkDedupUnderFaults(t *testing.T, faults ...fault.Fault) {
	nothing := func(*fixture) {}
	setWindow := func(to time.Duration) func(*fixture) {
		return func(f *fixture) {
			f.Must(f.Topics.Update(f.t.Context(), "t", wire.TopicPatch{DedupWindow: new(to.Seconds())}))
		}
	}
	producer, key := produce.Idempotency{ProducerID: "p", Sequence: 1}, produce.Idempotency{IdempotencyKey: "k"}
	for name, c := range map[string]struct {
		window        time.Duration
		idem          produce.Idempotency
		first, second string
		between       func(*fixture)
	}{
		"plain":                       {window, produce.Idempotency{}, "a1 a2 b1 c+", "a1 b1 b2 c+", nothing},
		"split":                       {window, produce.Idempotency{}, "a1 a2 b1 c+", "a1 b1 b2", (*fixture).split},
		"producer":                    {window, producer, "a1 a2- b1 c+-", "a1 b1 b2", (*fixture).split},
		"key":                         {window, key, "a1 a2- b1 c+-", "a1 b1 b2", nothing},
		"transaction":                 {window, produce.Idempotency{}, "a1 a2 b1 c1", "a1 b1 b2", nothing},
		"transaction, producer":       {window, producer, "a1 a2- b1 c-", "a1 b1 b2", (*fixture).split},
		"transaction, key":            {window, key, "a1 a2- b1 c-", "a1 b1 b2", nothing},
		"transaction, window is over": {time.Second, producer, "a1 a2- b1 c1", "d1", nothing},
		"window is over":              {time.Second, producer, "a1 a2- b1 c+", "d1", nothing},
		"turned on":                   {0, producer, "a1 a2- b1 c1", "d1", setWindow(window)},
		"turned off":                  {window, producer, "a1 a2- b1 c1", "d1", setWindow(0)},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					l := &ledger{fixture: newDedupFixture(t, c.window), idOf: make(map[string]string)}
					req := requestOf(c.first)
					second := requestOf(c.second)
					req.Idempotency = c.idem
					// Only copies are accepted both with and without a window.
					req.Copies = strings.HasPrefix(name, "turned")
					second.Copies = req.Copies
					l.send(l.newProducer(testsys.WithFaults(plan)), req)
					c.between(l.fixture)
					l.Advance(queue.CommitTimeout)
					// A second request without overlap recovers nothing, and outside a window it cannot be repeated.
					overlaps := strings.HasPrefix(c.second, "a1")
					if !overlaps && !l.send(l.Produce, second) {
						t.Error("a request without injected faults failed")
					}
					l.Must(plan.Recover(func(plan *fault.Plan) error {
						next := l.newProducer(testsys.WithFaults(plan))
						sent := (!overlaps || l.send(next, second)) && l.send(next, req)
						l.Advance(queue.CommitTimeout) // a process that has failed holds the idempotency key until then
						if !sent {
							return errors.New("a request failed")
						}
						return nil
					}))
					plan.Release()
					l.check(5)
				})
			}, faults...)
		})
	}
}

// A whole request runs before each store call of another one.
func TestDedupWhenOvertakenAtEachStep(t *testing.T) {
	t.Run("with delays", func(t *testing.T) { checkOvertaken(t, "+", inSteps, inSteps) })
	t.Run("steps by a transaction", func(t *testing.T) { checkOvertaken(t, "", inSteps, inTransactions) })
	t.Run("a transaction by steps", func(t *testing.T) { checkOvertaken(t, "", inTransactions, inSteps) })
	t.Run("two transactions", func(t *testing.T) { checkOvertaken(t, "", inTransactions, inTransactions) })
}

func checkOvertaken(t *testing.T, suffix string, slow, fast testsys.Option) {
	for _, split := range []bool{false, true} {
		for step, reached := 1, true; reached; step++ {
			faketime.Test(t, func(t *testing.T) {
				l := &ledger{fixture: newDedupFixture(t, window), idOf: make(map[string]string)}
				plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
					if split {
						l.split()
					}
					l.send(l.newProducer(fast), requestOf("a1 b1 b2 c"+suffix))
				}}, fault.Rule{Nth: step, Fault: fault.Delay})
				if !l.send(l.newProducer(testsys.WithFaults(plan), slow), requestOf("a1 a2 a3- b1 c"+suffix+" d"+suffix)) {
					t.Errorf("step %d: the request failed\n%s", step, plan.Trace())
				}
				reached = len(plan.Fired()) > 0
				if reached {
					l.check(7)
				}
			})
		}
	}
}

// Several processes on a slow store send the same messages, each with a batch size of its own.
func TestDedupAcrossRacingProcesses(t *testing.T) {
	var words []string
	for i := range 60 {
		words = append(words, fmt.Sprintf("%c%02d%s", 'a'+i%5, i, strings.Repeat("+", i%7/6)))
	}
	faketime.Test(t, func(t *testing.T) {
		l := &ledger{fixture: newDedupFixture(t, window), idOf: make(map[string]string)}
		rng := seed.Rand(t)
		slow := fault.Options{Before: func(context.Context) { time.Sleep(time.Duration(rng.Int64N(int64(10 * time.Millisecond)))) }}
		var wg sync.WaitGroup
		for size := 3; size < 11; size++ {
			plan := fault.NewPlan(slow, fault.Rule{Op: "append", Nth: size / 2, Fault: fault.FailAfter}, fault.Rule{Fault: fault.Delay})
			p := l.newProducer(testsys.WithFaults(plan), []testsys.Option{inSteps, inTransactions}[size%2])
			wg.Go(func() {
				for chunk := range slices.Chunk(words, size) {
					req := requestOf(strings.Join(chunk, " "))
					for retries := 0; !l.send(p, req); retries++ {
						if retries == 2 {
							t.Errorf("%v still fails after 2 retries", chunk)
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

// The original's process crashed right after its append, so no outcome was recorded.
func TestDedupFindsOriginalWithoutOutcome(t *testing.T) {
	for name, age := range map[string]time.Duration{"message dropped": time.Minute, "producer forgotten": time.Hour} {
		t.Run(name, func(t *testing.T) {
			f := newDedupFixture(t, 24*time.Hour)
			crash := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Fault: fault.CrashAfter})
			_, _ = f.newProducer(testsys.WithFaults(crash), inSteps).Produce(t.Context(), requestOf("a1 a2"))
			f.Advance(age)
			for range queue.RollRefs - 1 {
				f.mustProduce(requestOf("b-"))
			}
			seg := f.Topic("t").Open[0].ID
			if age < queue.ProducerWindow {
				f.Must(f.Records.Apply(t.Context(), record.Truncate{Segment: seg, Start: queue.RollRefs + 1}))
			}
			if a := f.mustProduce(requestOf("a2")); duplicates(a) != "D" || ids(a)[0] != string(seg)+"-1" {
				t.Errorf("got %+v, want a duplicate of offset 1", a)
			}
		})
	}
}

func TestDedupAfterSeal(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newDedupFixture(t, window)
		req := requestOf("a1 b+ c-")
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		stale := f.newProducer(testsys.WithFaults(fault.NewPlan(fault.Options{})))
		first, err := stale.Produce(t.Context(), req)
		f.Must(err)
		f.Must(f.Topics.MarkSealed(t.Context(), "t", false))
		if again := f.mustProduce(req); !slices.Equal(ids(first), ids(again)) {
			t.Errorf("the retry got %v, want %v", ids(again), ids(first))
		}
		if _, err := stale.Produce(t.Context(), requestOf("a2")); !queue.Is(err, queue.KindSealed) {
			t.Errorf("a new message: got %v, want Sealed", err)
		}
	})
}

func TestDedupLargeRequests(t *testing.T) {
	l := &ledger{fixture: newDedupFixture(t, window), idOf: make(map[string]string)}
	for _, step := range []int{3, 1} {
		req := requestOf("")
		for i := 0; i < 300; i += step {
			pair := requestOf(fmt.Sprintf("%c%03d z%d+", 'a'+i%3, i, i)).Messages
			pair[1].Delay += time.Duration(i) * time.Second
			req.Messages = append(req.Messages, pair...)
		}
		l.send(l.Produce, req)
	}
	l.check(600)
}

func TestDedupSince(t *testing.T) {
	for name, c := range map[string]struct {
		since time.Duration // from the first request
		want  string
	}{
		"at the first request":   {0, "D"},
		"between the requests":   {time.Millisecond, "."},
		"the clock was set back": {time.Hour, "D"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDedupFixture(t, window)
			p, req := f.newProducer(), requestOf("a1")
			req.DedupSince = queue.MillisOf(f.Now().Add(c.since))
			for _, want := range []string{".", c.want, "D"} {
				if got, err := p.Produce(t.Context(), req); err != nil || duplicates(got) != want {
					t.Fatalf("got %q, %v; want %q", duplicates(got), err, want)
				}
				f.Advance(time.Second)
			}
		})
	}
}

// The response to one store call is lost and all later calls fail, so the producer cannot find out what happened. A
// message that is stored must then be reported as stored or unknown, because after a plain failure a client may send it
// elsewhere.
func TestStoredMessageIsNeverReportedAsFailed(t *testing.T) {
	t.Run("in transactions", func(t *testing.T) { checkOutageAtEachStep(t, inTransactions) })
	t.Run("in steps", func(t *testing.T) { checkOutageAtEachStep(t, inSteps) })
}

func checkOutageAtEachStep(t *testing.T, mode testsys.Option) {
	for name, words := range map[string]string{"with dedup IDs": "a1 b1", "without": "a1- b1-", "mixed": "a1 b1-"} {
		t.Run(name, func(t *testing.T) {
			unknown := 0
			for step, reached := 1, true; reached; step++ {
				t.Run(fmt.Sprint("from store call ", step), func(t *testing.T) {
					reached = false
					faketime.Test(t, func(t *testing.T) {
						f, req := newDedupFixture(t, window), requestOf(words)
						plan := fault.NewPlan(fault.Options{},
							fault.Rule{Nth: step, Fault: fault.FailAfter}, fault.Rule{Nth: step + 1, Times: 1 << 20, Fault: fault.FailBefore})
						response, err := f.newProducer(testsys.WithFaults(plan), mode).Produce(t.Context(), req)
						reached = len(plan.Fired()) > 0
						errs := slices.Repeat([]error{err}, len(req.Messages))
						for _, run := range response.Runs {
							for i := range run.Count {
								errs[run.First+i] = run.Err
							}
						}
						stored := slices.Collect(maps.Values(f.bodies("t")))
						for i, m := range req.Messages {
							switch isStored := slices.Contains(stored, string(m.Body)); {
							case isStored && queue.Is(errs[i], queue.KindOutcomeUnknown):
								unknown++
							case !queue.Is(errs[i], queue.KindOutcomeUnknown) && isStored != (errs[i] == nil):
								t.Errorf("%s: stored is %t, and the error is %v\n%s", m.Body, isStored, errs[i], plan.Trace())
							}
						}
					})
				})
				if t.Failed() {
					return
				}
			}
			if unknown == 0 {
				t.Error("no outage came between a commit and its response")
			}
		})
	}
}

func TestDedupAcrossAChangeOfScope(t *testing.T) {
	for _, both := range []bool{false, true} {
		f := newFixture(t)
		f.createTopic("t", topics.Config{DedupWindow: time.Minute})
		perKey := func(id string) produce.Message {
			return produce.Message{Key: []byte("k"), DedupID: id, DedupPerKey: true}
		}
		f.Send("t", produce.Message{Key: []byte("k"), DedupID: "other scope"}, perKey("same scope"))
		for id, want := range map[string][2]bool{"other scope": {both, both}, "same scope": {true, false}, "new": {}} {
			run := f.mustProduce(produce.Request{Topic: "t", DedupBothScopes: both, Messages: []produce.Message{perKey(id)}}).Runs[0]
			if run.Err != nil || [2]bool{run.Duplicate, run.OtherScope} != want {
				t.Errorf("%s, both scopes %v: got %+v, want Duplicate and OtherScope %v", id, both, run, want)
			}
		}
	}
}

func TestDedupIDStaysFreeAfterAPersistentFailure(t *testing.T) {
	for name, rule := range map[string]fault.Rule{
		"no object is stored":       {Op: "create object", Fault: fault.FailBefore},
		"every reservation is lost": {Op: "put dedup", Fault: fault.Late},
	} {
		simulate(t, name, func(t *testing.T) {
			f := newFixture(t)
			f.createTopic("t", topics.Config{DedupWindow: time.Minute})
			req := produce.Request{Topic: "t", Messages: []produce.Message{{Body: make([]byte, 10_000), DedupID: "d"}}}
			plan := fault.NewPlan(fault.Options{}, rule)
			if _, err := f.NewProcess(testsys.WithFaults(plan)).TrySend(req); !queue.Retryable(err) {
				t.Errorf("got %v, want a retryable error", err)
			}
			result := f.mustProduce(req)
			plan.Release()
			f.wantStoredAs(req, result)
		})
	}
}
