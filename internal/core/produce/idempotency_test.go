package produce_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// Every fault is injected at every store call of an idempotent request, and another process then retries it twice. Each
// message must be stored exactly once, and all results must report the same ids.
func TestRetryAfterFaultAtEachStepStoresOnce(t *testing.T) {
	checkRetriesUnderFaults(t, fault.CrashAfter)
}

func TestRetryThatFailsAtEachStepStoresOnce_Slow(t *testing.T) {
	checkRetriesUnderFaults(t, append(fault.DefaultFaults(), fault.Late)...)
}

func checkRetriesUnderFaults(t *testing.T, recoveryFaults ...fault.Fault) {
	configs := map[string]topics.Config{
		"normal":  {MinSegments: 2},
		"delayed": {MinSegments: 2, DefaultDelay: time.Minute},
	}
	for kind, idem := range idempotencyKinds {
		for configName, cfg := range configs {
			for sizeName, size := range map[string]string{"inline": "x", "object": strings.Repeat("x", 3000)} {
				t.Run(kind+" "+configName+" "+sizeName, func(t *testing.T) {
					fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
						checkRetries(t, plan, idem, cfg, size, recoveryFaults)
					})
				})
			}
		}
	}
}

func checkRetries(t *testing.T, plan *fault.Plan, idem produce.Idempotency, cfg topics.Config, body string, recoveryFaults []fault.Fault) {
	f := newFixture(t)
	f.createTopic("t", cfg)
	req := produce.Request{Topic: "t", Messages: messages(6, body, 6), Idempotency: idem}
	for i := range 3 {
		req.Messages[i].HasDelay = true // delay 0: these go to segments at once
	}
	first := f.newProducer(testsys.WithFaults(plan))
	a1, err1 := first.Produce(t.Context(), req)
	var second *produce.Service
	retry := func() (produce.Result, error) {
		a, err := second.Produce(t.Context(), req)
		if queue.CodeOf(err) == queue.CodeIdempotencyInProgress {
			// An earlier process held the key when it crashed.
			f.Advance(queue.CommitTimeout + time.Millisecond)
			a, err = second.Produce(t.Context(), req)
		}
		return a, err
	}
	var a2 produce.Result
	err := plan.Recover(func(plan *fault.Plan) (err error) {
		second = f.newProducer(testsys.WithFaults(plan))
		a2, err = retry()
		return err
	}, recoveryFaults...)
	if err != nil {
		t.Fatalf("the retry failed: %v (first attempt: %v)", err, err1)
	}
	a3, err := retry()
	if err != nil {
		t.Fatal(err)
	}
	got := ids(a2)
	if slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, "error") }) {
		t.Fatalf("the retry got %v, want no errors (first attempt: %v, %v)", got, ids(a1), err1)
	}
	if !slices.Equal(got, ids(a3)) {
		t.Errorf("the second retry got %v, want %v", ids(a3), got)
	}
	if err1 == nil {
		for i, id := range ids(a1) {
			if !strings.HasPrefix(id, "error") && id != got[i] {
				t.Errorf("message %d got id %s, and %s on the retry", i, id, got[i])
			}
		}
	}
	checkStoredOnce(t, f, req, cfg)
}

func checkStoredOnce(t *testing.T, f *fixture, req produce.Request, cfg topics.Config) {
	t.Helper()
	count := make(map[string]int)
	for _, b := range f.bodies("t") {
		count[b]++
	}
	want := len(req.Messages)
	if cfg.DefaultDelay > 0 {
		want = 3
		n := 0
		for _, d := range f.entries("t") {
			n += len(d.Slots)
		}
		if n != 3 {
			t.Errorf("%d messages are delayed, want 3", n)
		}
	}
	for i := range want {
		if n := count[string(req.Messages[i].Body)]; n != 1 {
			t.Errorf("message %d is stored %d times, want once", i, n)
		}
	}
	if len(count) != want {
		t.Errorf("%d different messages in segments, want %d", len(count), want)
	}
}

// A write that the store's driver sends twice neither fails the request nor stores a message twice.
func TestResentWriteStoresOnce(t *testing.T) {
	for kind, idem := range map[string]produce.Idempotency{
		"none": {}, "producer": {ProducerID: "p", Sequence: 3}, "idempotency key": {IdempotencyKey: "k", BodyHash: "h"},
	} {
		for configName, cfg := range map[string]topics.Config{"normal": {MinSegments: 2}, "delayed": {MinSegments: 2, DefaultDelay: time.Minute}} {
			t.Run(kind+" "+configName, func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					f := newFixture(t)
					f.createTopic("t", cfg)
					req := produce.Request{Topic: "t", Messages: messages(6, "x", 6), Idempotency: idem}
					for i := range 3 {
						req.Messages[i].HasDelay = true // delay 0: these go to segments at once
					}
					a, err := f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req)
					if err != nil {
						t.Fatal(err)
					}
					for i, id := range ids(a) {
						if strings.HasPrefix(id, "error") {
							t.Errorf("message %d: got %s, want an id", i, id)
						}
					}
					checkStoredOnce(t, f, req, cfg)
				}, fault.Repeat)
			})
		}
	}
}

// The first attempt's head update arrives after another process has retried. The head must recognize it, although the
// retry has stored the bodies again.
func TestLateAppendOfFirstAttemptIsIgnored(t *testing.T) {
	for kind, idem := range map[string]produce.Idempotency{
		"producer": {ProducerID: "p", Sequence: 3}, "idempotency key": {IdempotencyKey: "k", BodyHash: "h"},
	} {
		for sizeName, size := range map[string]string{"inline": "x", "object": strings.Repeat("x", 3000)} {
			t.Run(kind+" "+sizeName, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{})
				req := produce.Request{Topic: "t", Messages: messages(6, size, 1), Idempotency: idem}
				plan := fault.NewPlan(fault.Options{},
					fault.Rule{Op: "append", Nth: 1, Fault: fault.Late}, fault.Rule{Op: "get", Key: "s/", Nth: 1, Fault: fault.FailBefore})
				a, err := f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req)
				if err != nil || !queue.Is(a.Runs[0].Err, queue.KindOutcomeUnknown) {
					t.Fatal(a, err)
				}
				second := f.newProducer()
				if a, err = second.Produce(t.Context(), req); err != nil || a.Runs[0].Err != nil {
					t.Fatal(a, err)
				}
				plan.Release()
				checkStoredOnce(t, f, req, topics.Config{})
			})
		}
	}
}

// Even without idempotency, a message that is reported without an error is stored exactly once.
func TestAcceptedMessageIsStoredOnceWithoutIdempotency(t *testing.T) {
	for configName, cfg := range map[string]topics.Config{"normal": {MinSegments: 2}, "delayed": {DefaultDelay: time.Minute}} {
		t.Run(configName, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newFixture(t)
				f.createTopic("t", cfg)
				s := f.newProducer(testsys.WithFaults(plan))
				req := produce.Request{Topic: "t", Messages: messages(6, "x", 6)}
				a, err := s.Produce(t.Context(), req)
				if err != nil {
					return
				}
				have := f.bodies("t")
				seen := make(map[string]int)
				for _, b := range have {
					seen[b]++
				}
				for i, id := range ids(a) {
					if strings.HasPrefix(id, "error") || strings.HasPrefix(id, "delayed") {
						continue
					}
					if b := string(req.Messages[i].Body); have[id] != b || seen[b] != 1 {
						t.Errorf("message %d got id %s, which holds %q; it is stored %d times, want once", i, id, have[id], seen[b])
					}
				}
				if cfg.DefaultDelay > 0 && len(f.entries("t")) != 1 {
					t.Errorf("got %d delayed entries, want 1", len(f.entries("t")))
				}
			})
		})
	}
}

func TestIdempotencyKeyReplaysWithinItsWindow(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	send := func(key, hash string) ([]string, error) {
		a, err := f.Produce.Produce(t.Context(), produce.Request{
			Topic: "t", Messages: messages(2, "x", 0), Idempotency: produce.Idempotency{IdempotencyKey: key, BodyHash: hash},
		})
		return ids(a), err
	}
	first, err := send("k", "h")
	if err != nil {
		t.Fatal(err)
	}
	if again, err := send("k", "h"); err != nil || !slices.Equal(again, first) {
		t.Errorf("the same request: got %v, %v; want %v", again, err, first)
	}
	if _, err := send("k", "other"); queue.CodeOf(err) != queue.CodeIdempotencyMismatch {
		t.Errorf("another body: got %v, want idempotency_mismatch", err)
	}
	if other, err := send("k2", "h"); err != nil || slices.Equal(other, first) {
		t.Errorf("another key: got %v, %v; want new messages", other, err)
	}
	f.Advance(queue.IdempotencyWindow + time.Millisecond)
	if later, err := send("k", "other"); err != nil || slices.Equal(later, first) {
		t.Errorf("after the key's window: got %v, %v; want new messages", later, err)
	}
}

// A process crashes during a request, and then the clock is set back. The key must not stay locked until the clock has
// caught up.
func TestIdempotencyKeyIsFreeAfterClockIsSetBack(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	req := produce.Request{Topic: "t", Messages: messages(2, "x", 0), Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}}
	right := f.Now()
	f.Advance(time.Hour)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: fault.CrashAfter})
	if a, err := f.newProducer(testsys.WithFaults(plan)).Produce(t.Context(), req); err == nil && a.Runs[0].Err == nil {
		t.Fatal("the request succeeded although its process crashed")
	}
	second := f.newProducer()
	if _, err := second.Produce(t.Context(), req); queue.CodeOf(err) != queue.CodeIdempotencyInProgress {
		t.Fatalf("before the first attempt's deadline: got %v, want idempotency_in_progress", err)
	}
	f.SetTime(right)
	for range 2 {
		a, err := second.Produce(t.Context(), req)
		if err != nil || a.Runs[0].Err != nil {
			t.Fatal(a, err)
		}
	}
	checkStoredOnce(t, f, req, topics.Config{})
}

func TestLoserOfAKeyTakeoverIsToldToRetry(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	req := produce.Request{Topic: "t", Messages: messages(2, "x", 0), Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}}
	_, _ = f.newProducer(withRules(fault.Rule{Op: "append", Nth: 1, Fault: fault.CrashBefore})).Produce(t.Context(), req)
	f.Advance(queue.CommitTimeout + time.Millisecond)

	// The first put finds the crashed attempt, and the second takes it over.
	overtake := func(context.Context) { f.mustProduce(req) }
	plan := fault.NewPlan(fault.Options{Before: overtake}, fault.Rule{Op: "put attempt", Nth: 2, Fault: fault.Delay})
	loser := f.newProducer(testsys.WithFaults(plan))
	if _, err := loser.Produce(t.Context(), req); queue.CodeOf(err) != queue.CodeIdempotencyInProgress {
		t.Fatalf("got %v, want idempotency_in_progress", err)
	}
	if result, err := loser.Produce(t.Context(), req); err != nil || !result.Replayed {
		t.Errorf("the retry got %+v, %v; want the winner's result", result, err)
	}
	checkStoredOnce(t, f, req, topics.Config{})
}

// suspendingStore advances the clock by two hours after the first write, as if the process had been suspended.
type suspendingStore struct {
	meta.Store
	f    *fixture
	once sync.Once
}

func (s *suspendingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	defer s.once.Do(func() { s.f.Advance(2 * time.Hour) })
	return s.Store.Apply(ctx, op)
}

// A request that was suspended before it stored its bodies must not append with its old timestamp, because the
// compactor would not search that far back for refs to the bodies. It can be retried at once.
func TestSuspendedRequestAppendsNothing(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	req := produce.Request{Topic: "t", Messages: messages(2, "x", 0), Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}}
	suspended := f.newProducer(testsys.WithMeta(&suspendingStore{Store: f.Records, f: f}))
	if a, err := suspended.Produce(t.Context(), req); !queue.Retryable(err) || queue.Is(err, queue.KindOutcomeUnknown) {
		t.Fatalf("got %v, %v; want a retryable error with a known outcome", a, err)
	}
	if got := f.bodies("t"); len(got) > 0 {
		t.Fatalf("got messages %v, want none", got)
	}
	if a, err := suspended.Produce(t.Context(), req); err != nil || a.Runs[0].Err != nil {
		t.Fatal(a, err)
	}
	checkStoredOnce(t, f, req, topics.Config{})
}

// A retry reports the times of the first attempt, which the messages have. Its own times would promise a later expiry
// than the real one.
func TestRetryReportsOriginalTimes(t *testing.T) {
	for name, idem := range map[string]produce.Idempotency{
		"producer": {ProducerID: "p", Sequence: 1},
		"key":      {IdempotencyKey: "k"},
	} {
		for configName, cfg := range map[string]topics.Config{
			"normal": {DefaultTTL: time.Hour}, "delayed": {DefaultDelay: time.Minute, DefaultTTL: time.Hour},
		} {
			t.Run(name+" "+configName, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", cfg)
				req := produce.Request{Topic: "t", Messages: messages(3, "x", 0), Idempotency: idem}
				req.Messages[1].HasDelay = true // delay 0: this one goes to a segment at once
				first, err := f.Produce.Produce(t.Context(), req)
				if err != nil {
					t.Fatal(err)
				}
				f.Advance(30 * time.Second)
				again, err := f.Produce.Produce(t.Context(), req)
				if err != nil || !slices.Equal(times(again), times(first)) {
					t.Errorf("got %+v, %v; want %+v", again, err, first)
				}
			})
		}
	}
}

// times returns the ids of the messages, followed by the times and warnings of each run.
func times(a produce.Result) []string {
	out := ids(a)
	for _, r := range a.Runs {
		out = append(out, fmt.Sprint(r.Count, r.Created, r.Visible, r.Expires, r.Warnings))
	}
	return out
}

func TestProducerSequenceMustIncrease(t *testing.T) {
	for configName, cfg := range map[string]topics.Config{"normal": {}, "delayed": {DefaultDelay: time.Minute}} {
		t.Run(configName, func(t *testing.T) {
			f := newFixture(t)
			f.createTopic("t", cfg)
			send := func(seq uint64, n int) []string {
				f.Advance(time.Millisecond)
				a, err := f.Produce.Produce(t.Context(), produce.Request{
					Topic: "t", Messages: messages(n, "x", 0), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: seq},
				})
				if err != nil {
					return []string{"error " + string(queue.CodeOf(err))}
				}
				return ids(a)
			}
			first := send(1, 3)
			for _, later := range []time.Duration{0, queue.CommitTimeout, queue.ProducerWindow - queue.CommitTimeout - time.Second} {
				f.Advance(later)
				f.Records.Sweep(f.Millis())
				if again := send(1, 3); !slices.Equal(again, first) {
					t.Errorf("sequence 1 again, %v later: %v, want %v", later, again, first)
				}
			}
			second := send(2, 3)
			if strings.HasPrefix(second[0], "error") || second[0] == first[0] {
				t.Errorf("sequence 2: got %v, want new ids", second)
			}
			if old := send(1, 3); old[0] != "error sequence_out_of_order" {
				t.Errorf("sequence 1 after 2: got %v, want sequence_out_of_order", old)
			}
			if other := send(2, 4); !slices.Contains(other, "error sequence_out_of_order") {
				t.Errorf("sequence 2 with other messages: got %v, want sequence_out_of_order", other)
			}
		})
	}
}

func TestInvalidIdempotencyIsRejected(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	for name, g := range map[string]produce.Idempotency{
		"sequence 0":         {ProducerID: "p"},
		"huge sequence":      {ProducerID: "p", Sequence: 1 << 63},
		"long producer":      {ProducerID: strings.Repeat("p", 200), Sequence: 1},
		"control characters": {IdempotencyKey: "a\nb"},
		"both":               {ProducerID: "p", Sequence: 1, IdempotencyKey: "k"},
	} {
		_, err := f.Produce.Produce(t.Context(), produce.Request{Topic: "t", Messages: messages(1, "x", 0), Idempotency: g})
		if queue.CodeOf(err) != queue.CodeInvalidArgument {
			t.Errorf("%s: got %v, want invalid_argument", name, err)
		}
	}
}

// A retry of a request with many different delays reports the same ids.
func TestRetryWithManyDelaysReportsSameIDs(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DefaultDelay: time.Minute, MaxDelay: time.Hour})
	// Each message has a delay of its own, and so becomes a run of its own.
	req := produce.Request{Topic: "t", Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}
	for i := range 90 {
		req.Messages = append(req.Messages, produce.Message{
			Body: []byte(fmt.Sprint(i)), HasDelay: true, Delay: time.Duration(i) * time.Second,
		})
	}
	first := ids(f.mustProduce(req))
	if again := ids(f.mustProduce(req)); !slices.Equal(first, again) {
		t.Errorf("the retry got %v, want %v", again, first)
	}
}

// The topic's default_delay is turned on or off between two attempts, the first of which crashed after its commit. The
// messages must not end up both in segments and in the delayed index.
func TestRetryKeepsConfigOfFirstAttempt(t *testing.T) {
	for kind, idem := range idempotencyKinds {
		for name, first := range map[string]time.Duration{"normal, then delayed": 0, "delayed, then normal": time.Minute} {
			t.Run(kind+", "+name, func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{MinSegments: 2, DefaultDelay: first})
				f.Advance(time.Second)
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 2, Fault: fault.CrashAfter})
				if first > 0 {
					plan = fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.CrashAfter})
				}
				crashing := f.newProducer(testsys.WithFaults(plan))
				req := produce.Request{Topic: "t", Messages: messages(12, "x", 12), Idempotency: idem}
				_, _ = crashing.Produce(t.Context(), req)
				if !plan.Crashed() {
					t.Fatal("the first attempt did not crash")
				}
				retrying := f.NewProcess()
				second := time.Minute - first
				if _, err := retrying.Topics.Update(t.Context(), "t", wire.TopicPatch{DefaultDelay: new(second.Seconds())}); err != nil {
					t.Fatal(err)
				}
				f.Advance(queue.CommitTimeout + time.Second)
				a, err := retrying.Produce.Produce(t.Context(), req)
				if err != nil {
					t.Fatal(err)
				}
				delayed := 0
				for _, d := range f.entries("t") {
					delayed += len(d.Slots)
				}
				inSegments := len(f.bodies("t"))
				if want := len(req.Messages); first == 0 && (inSegments != want || delayed != 0) || first > 0 && (delayed != want || inSegments != 0) {
					t.Errorf("got %d messages in segments and %d delayed, want all where the first attempt put them; ids %v", inSegments, delayed, ids(a))
				}
			})
		}
	}
}

// The first versions of Spillway listed the messages in the attempt record of a delayed request. A retry must still get
// the original ids, and other messages under the same sequence must be rejected.
func TestRetryReadsLegacyAttemptRecord(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DefaultDelay: time.Minute})
	req := produce.Request{Topic: "t", Messages: messages(5, "x", 5), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}
	req.Messages[1].HasDelay = true // delay 0: this one goes to a segment at once
	first := f.mustProduce(req)
	note := "["
	for _, run := range first.Runs {
		if run.Delayed != nil {
			note += fmt.Sprintf(`{"first":%d,"count":%d,"delayed":{"Visible":%d,"Entry":%q,"Index":%d},"created":%d,"visible":%[3]d},`,
				run.First, run.Count, run.Visible, run.Delayed.Entry, run.Delayed.Index, run.Created)
		}
	}
	m, err := f.Catalog.Open(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256([]byte("p"))
	attempt, _, err := meta.Fetch[*record.Attempt](t.Context(), f.Records, record.AttemptKey(m.ID(), "p-"+hex.EncodeToString(sum[:])))
	if err != nil {
		t.Fatal(err)
	}
	old := *attempt
	old.Delayed = []byte(strings.TrimSuffix(note, ",") + "]")
	if _, err := f.Records.Apply(t.Context(), meta.Put{Record: &old, Version: 1}); err != nil {
		t.Fatal(err)
	}
	f.Advance(10 * time.Minute)
	if again := f.mustProduce(req); !slices.Equal(times(again), times(first)) {
		t.Errorf("the retry got %v, want %v", times(again), times(first))
	}
	for _, n := range []int{4, 6} {
		req.Messages = messages(n, "x", n)
		if got := ids(f.mustProduce(req)); !slices.Contains(got, "error sequence_out_of_order") {
			t.Errorf("%d other messages: got %v, want sequence_out_of_order", n, got)
		}
	}
	if n := len(f.entries("t")); n != 1 {
		t.Errorf("got %d delayed entries, want 1", n)
	}
}
