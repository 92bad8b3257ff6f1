package scale_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// callFault is what happens to the store call during which the topic's segments change.
type callFault string

const (
	noFault      callFault = "no fault"
	callFails    callFault = "the call fails"
	responseLost callFault = "applied before the change, response lost"
	arrivesLater callFault = "no response, applied at the end"
)

// interruptingStore runs change at its at-th call, and injects a fault into that call.
type interruptingStore struct {
	meta.Store
	at     int
	fault  callFault
	change func()
	later  []func() // set only by the interrupted call

	mu    sync.Mutex // guards calls: a request commits to several segments concurrently
	calls int
}

// isTarget counts a call and reports whether it is the one to interrupt.
func (s *interruptingStore) isTarget() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls++
	return s.calls == s.at
}

// intercept runs the change and injects the fault if this is the target call. do executes the call. A nil result means
// that the call should proceed normally.
func (s *interruptingStore) intercept(write bool, do func() error) error {
	if !s.isTarget() {
		return nil
	}
	unknown := &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	if write {
		unknown.Kind = queue.KindOutcomeUnknown
	}
	switch s.fault {
	case callFails:
		s.change()
		return &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	case responseLost:
		_ = do() // the response is lost
		s.change()
		return unknown
	case arrivesLater:
		s.change()
		if write {
			s.later = append(s.later, func() { _ = do() })
		}
		return unknown
	default:
		s.change()
		return nil
	}
}

func (s *interruptingStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := s.intercept(false, func() error { return nil }); err != nil {
		return meta.Item{}, err
	}
	return s.Store.Get(ctx, key)
}

func (s *interruptingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := s.intercept(false, func() error { return nil }); err != nil {
		return meta.Page{}, err
	}
	return s.Store.Query(ctx, q)
}

func (s *interruptingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	err := s.intercept(true, func() error {
		_, err := s.Store.Apply(context.WithoutCancel(ctx), op)
		return err
	})
	if err != nil {
		return meta.Result{}, err
	}
	return s.Store.Apply(ctx, op)
}

func (s *interruptingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	err := s.intercept(true, func() error {
		_, err := s.Store.Transact(context.WithoutCancel(ctx), ops)
		return err
	})
	if err != nil {
		return nil, err
	}
	return s.Store.Transact(ctx, ops)
}

// scenario has a topic "t", a process under test behind an interruptingStore, and another process that changes the
// topic's segments.
type scenario struct {
	*fixture
	store *interruptingStore
	other *fixture
}

// newScenario creates a scenario whose change merges three segments into one if merge is true, and otherwise splits one
// into four.
func newScenario(t *testing.T, merge bool, cfg topics.Config) *scenario {
	s := &scenario{fixture: newFixture(t)}
	s.other = newFixtureOn(s.Stores)
	if merge {
		cfg.MinSegments = 3
	}
	s.other.CreateTopic("t", cfg)
	s.store = &interruptingStore{Store: s.Records}
	s.Restart(testsys.WithMeta(s.store))
	minSegments := 1
	if _, err := s.other.Topics.Update(t.Context(), "t", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: &minSegments}}); err != nil {
		t.Fatal(err)
	}
	s.store.change = func() {
		open := s.other.Topic("t").Open
		var err error
		if merge {
			_, err = s.other.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: []queue.SegmentID{open[0].ID, open[1].ID, open[2].ID}})
		} else {
			_, err = s.other.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: open[0].ID, Into: 4})
		}
		if err != nil {
			t.Fatalf("split or merge: %v", err)
		}
	}
	// Cache the Map from before the change.
	if _, err := s.Catalog.Open(t.Context(), "t"); err != nil {
		t.Fatal(err)
	}
	s.store.calls = 0
	return s
}

// forEachInterruption runs scene for a split and for a merge, with each fault at each of the store calls that scene
// makes when it is not interrupted.
func forEachInterruption(t *testing.T, scene func(t *testing.T, merge bool, at int, m callFault) (calls int)) {
	t.Helper()
	for _, merge := range []bool{false, true} {
		calls := 0
		faketime.Test(t, func(t *testing.T) { calls = scene(t, merge, 0, noFault) })
		if calls == 0 {
			t.Fatal("the scenario makes no store call")
		}
		for at := 1; at <= calls; at++ {
			for _, m := range []callFault{noFault, callFails, responseLost, arrivesLater} {
				name := fmt.Sprintf("merge %v, call %d, %s", merge, at, m)
				t.Run(name, func(t *testing.T) {
					faketime.Test(t, func(t *testing.T) { scene(t, merge, at, m) })
				})
			}
		}
	}
}

// The segments change at each store call of a produce request, combined with each fault. Acknowledged messages are
// stored exactly once and others at most once, and an idempotent request succeeds when it is retried.
func TestProduceSurvivesAChangeAtEachCall(t *testing.T) {
	const n = 12
	for _, idem := range []produce.Idempotency{
		{}, {ProducerID: "p", Sequence: 7}, {IdempotencyKey: "k", BodyHash: "h"},
	} {
		t.Run(fmt.Sprintf("%+v", idem), func(t *testing.T) {
			forEachInterruption(t, func(t *testing.T, merge bool, at int, m callFault) int {
				s := newScenario(t, merge, topics.Config{})
				s.store.at, s.store.fault = at, m
				var first []queue.MessageID
				err := error(nil)
				for attempt := range 4 {
					first, err = s.trySend(t.Context(), "t", idem, keys("k", n)...)
					if err == nil || idem == (produce.Idempotency{}) {
						break
					}
					if attempt == 3 || !queue.Retryable(err) && !queue.Is(err, queue.KindOutcomeUnknown) {
						t.Fatalf("attempt %d: %v", attempt, err)
					}
					s.Advance(queue.CommitTimeout + time.Second)
				}
				calls := s.store.calls
				for _, arrive := range s.store.later {
					arrive()
				}
				total := s.other.countMessages("t")
				switch {
				case err == nil && total != n, total > n:
					t.Errorf("%d messages, want %d (%v)", total, n, err)
				case err != nil && !queue.Is(err, queue.KindOutcomeUnknown) && !queue.Retryable(err):
					t.Errorf("got %v, want success or a retryable error", err)
				}
				s.other.checkTiling("t")
				s.checkPlacement(first, n)
				if idem != (produce.Idempotency{}) {
					s.Advance(queue.CommitTimeout + time.Second)
					if again := s.send("t", idem, keys("k", n)...); !slices.Equal(again, first) {
						t.Errorf("the retry returned %v, want %v", again, first)
					}
				}
				return calls
			})
		})
	}
}

// checkPlacement checks that each message is in a segment that owns its slot, and that the IDs are distinct.
func (s *scenario) checkPlacement(ids []queue.MessageID, n int) {
	m := s.other.Topic("t")
	for i, id := range ids {
		key := keys("k", n)[i]
		if seg := m.Segment(id.Segment); seg == nil || !seg.Range.Contains(queue.SlotOf([]byte(key))) {
			s.T.Errorf("%s is at %s, which does not own its slot", key, id)
		}
		if slices.Contains(ids[:i], id) {
			s.T.Errorf("two messages are at %s", id)
		}
	}
}

// The segments change at each store call of a promotion. Each delayed message is promoted exactly once, into an open
// segment.
func TestPromotionSurvivesAChangeAtEachCall(t *testing.T) {
	const n = 12
	forEachInterruption(t, func(t *testing.T, merge bool, at int, m callFault) int {
		s := newScenario(t, merge, topics.Config{DefaultDelay: 5 * time.Second})
		ids := keys("k", n)
		req := produce.Request{Topic: "t"}
		for _, k := range ids {
			req.Messages = append(req.Messages, produce.Message{Key: []byte(k), Body: []byte(k)})
		}
		if _, err := s.Produce.Produce(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		s.Advance(6 * time.Second)
		s.store.calls, s.store.at, s.store.fault = 0, at, m
		for attempt := range 4 {
			_, next, err := delaytest.PromoteAll(t.Context(), s.Delay)
			if err == nil && next == 0 {
				break
			}
			if attempt == 3 {
				t.Fatalf("PromoteAll = %v, %v; want nothing left to promote", next, err)
			}
		}
		calls := s.store.calls
		for _, arrive := range s.store.later {
			arrive()
		}
		if total := s.other.countMessages("t"); total != n {
			t.Errorf("%d messages, want %d", total, n)
		}
		m2 := s.other.Topic("t")
		heads, err := s.other.Catalog.Heads(t.Context(), m2, m2.Segments)
		if err != nil {
			t.Fatal(err)
		}
		for i, seg := range m2.Segments {
			if m == noFault && at == 1 && seg.Sealed != 0 && heads[i].Next > 0 {
				t.Errorf("%d messages are in %s, which was sealed before", heads[i].Next, seg.ID)
			}
		}
		s.other.checkTiling("t")
		return calls
	})
}

func TestRetryAfterSplitOfARolledSegment(t *testing.T) {
	checkRetryAfterSplit(t, 3*queue.RollRefs)
}

func TestRetryAfterSplitOfABusySegment_Slow(t *testing.T) {
	checkRetryAfterSplit(t, 300*queue.RollRefs)
}

// After the first attempt, its segment receives further messages and is split. The retry must return the original IDs
// at once and append nothing.
func checkRetryAfterSplit(t *testing.T, since uint64) {
	const n = 12
	for _, idem := range []produce.Idempotency{{ProducerID: "p", Sequence: 7}, {IdempotencyKey: "k", BodyHash: "h"}} {
		f := newFixture(t)
		f.CreateTopic("t", topics.Config{})
		// The result of a request with an Idempotency-Key is in its attempt record, unless the process died before
		// writing it.
		plan := fault.NewPlan(fault.Options{})
		if idem.IdempotencyKey != "" {
			plan = fault.NewPlan(fault.Options{}, fault.Rule{Op: "put attempt", Nth: 2, Times: 100, Fault: fault.FailBefore})
		}
		f.Restart(testsys.WithMeta(fault.Meta(f.Records, plan)))
		first := f.send("t", idem, keys("k", n)...)
		f.Restart()
		for range since {
			f.send("t", produce.Idempotency{}, "other")
		}
		f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID, Into: 4}))
		f.Advance(queue.CommitTimeout + time.Second)
		f.Restart()
		if again := f.send("t", idem, keys("k", n)...); !slices.Equal(again, first) {
			t.Errorf("%+v: the retry returned %v, want %v", idem, again, first)
		}
		if total := f.countMessages("t"); total != n+since {
			t.Errorf("%+v: %d messages, want %d", idem, total, n+since)
		}
	}
}

// A retry is recognized after a split, whether the sealed segment's head still holds the producer or has evicted it.
func TestRetriesOfManyProducersAfterASplit(t *testing.T) {
	f := newFixture(t)
	counter := &callCounter{m: f.Meter}
	f.CreateTopic("t", topics.Config{})
	const producers = 100
	idem := func(p int, sequence uint64) produce.Idempotency {
		return produce.Idempotency{ProducerID: fmt.Sprintf("p%d", p), Sequence: sequence}
	}
	last := make([]queue.MessageID, producers)
	for p := range producers {
		last[p] = f.send("t", idem(p, 2), "a")[0]
	}
	f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: last[0].Segment, Into: 2}))
	f.Restart() // another process
	for p := range producers {
		if again := f.send("t", idem(p, 2), "a")[0]; again != last[p] {
			t.Fatalf("producer %d: the request returned %v, but its retry %v", p, last[p], again)
		}
		if _, err := f.trySend(t.Context(), "t", idem(p, 1), "a"); queue.CodeOf(err) != queue.CodeSequenceOutOfOrder {
			t.Fatalf("older sequence of producer %d: got %v, want it out of order", p, err)
		}
		counter.since()
		if next := f.send("t", idem(p, 3), "a")[0]; next.Segment == last[p].Segment {
			t.Fatalf("the next request of producer %d went to a sealed segment", p)
		}
		if calls, total, _ := counter.since(); total-calls["transact"] > 2 { // one extra read if this segment has also evicted producers
			t.Fatalf("the next request of producer %d made the calls %v, want at most 2 besides transactions", p, calls)
		}
	}
}

// These tests cover requests that need several appends, of which only some precede a split or merge.

// unreachableHead fails all calls on one segment's head, without executing them.
type unreachableHead struct {
	meta.Store
	segment queue.SegmentID
}

func (s *unreachableHead) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if key == record.HeadKey(s.segment) {
		return meta.Item{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func (s *unreachableHead) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if op.Target() == record.HeadKey(s.segment) {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
	}
	return s.Store.Apply(ctx, op)
}

// A request goes to three segments. One append gets no response, and the others find their segments merged. The retry
// sends everything to one segment, succeeds, and stores nothing twice.
func TestRetryAfterAPartialFailureDuringAMerge(t *testing.T) {
	for _, idem := range []produce.Idempotency{
		{ProducerID: "p", Sequence: 7}, {IdempotencyKey: "k", BodyHash: "h"},
	} {
		faketime.Test(t, func(t *testing.T) {
			s := newScenario(t, true, topics.Config{})
			unreachable := &unreachableHead{s.store.Store, s.other.Topic("t").Open[1].ID}
			s.store.Store = unreachable
			s.store.change()
			if _, err := s.trySend(t.Context(), "t", idem, keys("k", 12)...); err == nil {
				t.Fatal("got no error, although one append had no response")
			}
			unreachable.segment = ""
			s.Advance(queue.CommitTimeout + time.Second)
			ids := s.send("t", idem, keys("k", 12)...)
			s.checkPlacement(ids, 12)
			if n := s.other.countMessages("t"); n != 12 {
				t.Errorf("%+v: %d messages, want 12", idem, n)
			}
			s.Advance(queue.CommitTimeout + time.Second)
			if again := s.send("t", idem, keys("k", 12)...); !slices.Equal(again, ids) {
				t.Errorf("%+v: the retry returned %v, want %v", idem, again, ids)
			}
		})
	}
}

// A request has more refs than fit into one append, and its segment is split before the second append. A retry
// recognizes both appends, even after they have left the tails.
func TestSplitBetweenTheAppendsOfARequest(t *testing.T) {
	const n = queue.MaxCommitRefs + 8
	for _, idem := range []produce.Idempotency{
		{ProducerID: "p", Sequence: 7}, {IdempotencyKey: "k", BodyHash: "h"},
	} {
		for at := 1; ; at++ {
			done := false
			faketime.Test(t, func(t *testing.T) { done = splitAtCall(t, idem, n, at) })
			if done {
				break
			}
		}
	}
}

// splitAtCall makes the request with a split at its at-th store call. It returns true if the request makes fewer calls.
func splitAtCall(t *testing.T, idem produce.Idempotency, n, at int) bool {
	s := newScenario(t, false, topics.Config{})
	req := produce.ReferencesRequest{Topic: "t", Idempotency: idem}
	for i := range n {
		object := fmt.Sprintf("%s%s/%016d", blob.PrefixUploads, s.other.Topic("t").ID(), i)
		if _, err := s.Objects.Put(t.Context(), object, bytes.NewReader([]byte("x")), blob.Expected{Size: 1}); err != nil {
			t.Fatal(err)
		}
		req.References = append(req.References, produce.Reference{Object: object, Key: []byte("one key")})
	}
	submit := func() []queue.MessageID {
		result, err := s.Produce.References(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		var ids []queue.MessageID
		for _, run := range result.Runs {
			if run.Err != nil {
				t.Fatalf("change at call %d: %v", at, run.Err)
			}
			for i := range run.Count {
				ids = append(ids, queue.MessageID{Segment: run.ID.Segment, Offset: run.ID.Offset + queue.Offset(i)})
			}
		}
		return ids
	}
	s.store.calls, s.store.at, s.store.fault = 0, at, noFault
	first := submit()
	if s.store.calls < at {
		return true
	}
	if !changesOnlyOnce(first) {
		t.Errorf("change at call %d: the messages of one key are at %v", at, first)
	}
	const more = 3 * queue.RollRefs
	for range more {
		s.send("t", produce.Idempotency{}, "one key")
	}
	s.Advance(queue.CommitTimeout + time.Second)
	if idem.ProducerID == "" {
		// Remove the stored response, as if the process had died before writing it.
		s.forgetResponse(idem)
	}
	if again := submit(); !slices.Equal(again, first) {
		t.Errorf("change at call %d: the retry returned\n%v, want\n%v", at, again, first)
	}
	if total := s.other.countMessages("t"); total != uint64(n+more) {
		t.Errorf("change at call %d: %d messages, want %d", at, total, n+more)
	}
	return false
}

// changesOnlyOnce reports whether ids ascend within a segment, and then within another.
func changesOnlyOnce(ids []queue.MessageID) bool {
	changes := 0
	for i := 1; i < len(ids); i++ {
		switch {
		case ids[i].Segment != ids[i-1].Segment:
			changes++
		case ids[i].Offset <= ids[i-1].Offset:
			return false
		}
	}
	return changes <= 1
}

// forgetResponse removes the response from the attempt record of an Idempotency-Key.
func (s *scenario) forgetResponse(idem produce.Idempotency) {
	s.T.Helper()
	sum := sha256.Sum256([]byte(idem.IdempotencyKey))
	key := record.AttemptKey(s.other.Topic("t").ID(), "k-"+hex.EncodeToString(sum[:]))
	a, _, err := meta.Fetch[*record.Attempt](s.T.Context(), s.Records, key)
	if err != nil {
		s.T.Fatal(err)
	}
	less := *a
	less.Response = nil
	if _, err := s.Records.Apply(s.T.Context(), meta.Put{Record: &less, Version: meta.NewVersion(s.IDs)}); err != nil {
		s.T.Fatal(err)
	}
}
