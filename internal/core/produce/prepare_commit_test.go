package produce_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// createQueues creates the topics q0, q1 and so on.
func (f *fixture) createQueues(n int, cfg topics.Config) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("q", i))
		f.createTopic(names[i], cfg)
	}
	return names
}

func (f *fixture) prepareEach(s *produce.Service, names []string, sent ...produce.Message) (batches []*produce.Prepared) {
	f.t.Helper()
	nonce := f.IDs.Nonce()
	for _, name := range names {
		b, err := s.PrepareRequest(f.t.Context(), f.Topic(name), produce.Request{Messages: sent, BatchNonce: nonce})
		f.Must(err)
		batches = append(batches, b)
	}
	return batches
}

// wantCopies checks how often each of the topics has a body.
func (f *fixture) wantCopies(want int, body []byte, names ...string) {
	f.t.Helper()
	for _, name := range names {
		got := 0
		for _, stored := range f.bodies(name) {
			if stored == string(body) {
				got++
			}
		}
		if got != want {
			f.t.Fatalf("%s has the message %d times, want %d", name, got, want)
		}
	}
}

func (f *fixture) splitTopic(name string) {
	f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: name, Segment: f.Topic(name).Open[0].ID, Into: 2}))
}

// evictProducers makes a topic's head ask every new producer for SeenFrom.
func (f *fixture) evictProducers(name string) {
	head, err := f.Produce.Log.Head(f.t.Context(), f.Topic(name).Open[0].ID)
	f.Must(err)
	changed := *head
	changed.ProducersEvicted = true
	f.Must(f.Records.Apply(f.t.Context(), meta.Put{Record: &changed, Version: meta.NewVersion(f.IDs)}))
}

func TestCommitAllIsAtomicAtEachStep(t *testing.T) {
	for _, c := range []struct {
		paidRequests bool
		config       topics.Config
		size         int
	}{
		{false, topics.Config{}, 10},     // payloads in the transaction
		{false, topics.Config{}, 10_000}, // objects
		{true, topics.Config{}, 10_000},  // compressed payloads before the transaction
		{true, retainFor(day), 10_000},   // a shared payload
	} {
		sent := produce.Message{Body: []byte(strings.Repeat("x", c.size))}
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			f := newBilledFixture(t, c.paidRequests)
			names := f.createQueues(3, c.config)
			s := f.newProducer(testsys.WithFaults(plan))
			batches := f.prepareEach(s, names, sent)
			f.splitTopic("q1")
			f.fillHeadsOf("q2")
			guard := f.newGuard()

			err := s.CommitAll(t.Context(), batches, guard)
			_, blamed := errors.AsType[*produce.BatchError](err)
			if _, absent := f.Records.Get(t.Context(), guard.Target()); absent == nil {
				if blamed || err != nil && !plan.Crashed() && !queue.Is(err, queue.KindOutcomeUnknown) {
					t.Fatalf("committed, but the error is %v", err)
				}
				f.wantCopies(1, sent.Body, names...)
				return
			}
			if err == nil || len(plan.Fired()) == 0 {
				t.Fatalf("not committed, with the error %v", err)
			}
			f.wantCopies(0, sent.Body, names...)
			plan.Heal()
			f.Must(s.CommitAll(t.Context(), batches[1:], f.newGuard()))
			f.wantCopies(0, sent.Body, "q0")
			f.wantCopies(1, sent.Body, "q1", "q2")
		})
	}
}

func TestCommitAllStoreCalls(t *testing.T) {
	for name, c := range map[string]struct {
		obstacle      func(*fixture, string)
		dedupID, want string
	}{
		"no obstacle": {func(*fixture, string) {}, "", "append 20, put occurrence 1, put payload 20, transact 1"},
		"full heads": {
			(*fixture).fillHeadsOf, "",
			"append 40, get all head 1, put occurrence 2, put page 20, put payload 40, transact 22, trim 20",
		},
		"splits": {
			(*fixture).splitTopic, "",
			"append 40, get all head 1, get name 20, put occurrence 2, put payload 40, query topic 20, transact 2",
		},
		"evicted producers": {
			(*fixture).evictProducers, "id",
			"append 40, get all head 1, put dedup 40, put dedup outcome 20, put occurrence 2, put payload 40, transact 2",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			names := f.createQueues(20, topics.Config{DedupWindow: time.Minute})
			sent := produce.Message{Body: []byte("body"), DedupID: c.dedupID}
			batches := f.prepareEach(f.Produce, names, sent)
			for _, name := range names {
				c.obstacle(f, name)
			}
			f.WantOps("commit", c.want, func() { f.Must(f.Produce.CommitAll(t.Context(), batches, f.newGuard())) })
			f.wantCopies(1, sent.Body, names...)
		})
	}
}

func TestCommitAllNamesTheBatchThatFails(t *testing.T) {
	sent := produce.Message{Body: []byte("body"), DedupID: "id"}
	for name, c := range map[string]struct {
		obstacle func(*fixture)
		want     queue.Kind
	}{
		"deleted":       {func(f *fixture) { f.Must(f.Topics.Delete(f.t.Context(), "q1")) }, queue.KindNotFound},
		"sealed":        {func(f *fixture) { f.Must(f.Topics.MarkSealed(f.t.Context(), "q1", false)) }, queue.KindSealed},
		"damaged head":  {func(f *fixture) { f.Records.Damage(record.HeadKey(f.Topic("q1").Open[0].ID)) }, queue.KindCorrupt},
		"used dedup ID": {func(f *fixture) { f.Send("q1", sent) }, queue.KindExists},
	} {
		for _, afterRoll := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, after a roll %v", name, afterRoll), func(t *testing.T) {
				f := newFixture(t)
				batches := f.prepareEach(f.Produce, f.createQueues(3, topics.Config{DedupWindow: time.Minute}), sent)
				if afterRoll {
					f.fillHeadsOf("q0")
				}
				c.obstacle(f)
				err := f.Produce.CommitAll(t.Context(), batches, f.newGuard())
				if e, ok := errors.AsType[*produce.BatchError](err); !ok || e.Index != 1 || !queue.Is(err, c.want) {
					t.Fatalf("got %#v (%v), want %v for batch 1", err, err, c.want)
				}
				f.wantCopies(0, sent.Body, "q0", "q2")
				f.Must(f.Produce.CommitAll(t.Context(), slices.Delete(batches, 1, 2), f.newGuard()))
				f.wantCopies(1, sent.Body, "q0", "q2")
			})
		}
	}
}

func TestCommitAllBlamesNoBatchForItsGuard(t *testing.T) {
	f := newFixture(t)
	batches := f.prepareEach(f.Produce, f.createQueues(2, topics.Config{}), produce.Message{})
	f.Must(f.Produce.CommitAll(t.Context(), nil, f.newGuard()))
	err := f.Produce.CommitAll(t.Context(), batches, f.newGuard())
	if _, blamed := errors.AsType[*produce.BatchError](err); blamed || !meta.IsConditionFailed(err, meta.ReasonExists) {
		t.Errorf("got %#v, want the failed condition", err)
	}
}

func TestCommitAllLeavesOneProducerInEachHead(t *testing.T) {
	f := newFixture(t)
	names := f.createQueues(3, topics.Config{DedupWindow: time.Minute})
	f.Send("q1", produce.Message{}) // so that the offsets differ
	for _, id := range []string{"a", "b", "c"} {
		f.Must(f.Produce.CommitAll(t.Context(), f.prepareEach(f.Produce, names, produce.Message{Body: []byte(id), DedupID: id})))
	}
	for _, name := range names {
		head, err := f.Produce.Log.Head(t.Context(), f.Topic(name).Open[0].ID)
		f.Must(err)
		if len(head.Producers) != 1 {
			t.Errorf("%s has the producers %v", name, head.Producers)
		}
		if id := ids(f.Send(name, produce.Message{DedupID: "b"}))[0]; f.bodies(name)[id] != "b" {
			t.Errorf("a duplicate in %s got the ID %s of another message", name, id)
		}
	}
}

func TestOpsFillATransaction(t *testing.T) {
	for paidRequests, opsEach := range map[bool]int{false: 2, true: 1} {
		f := newBilledFixture(t, paidRequests)
		batches := f.prepareEach(f.Produce, f.createQueues(meta.MaxTransactOps/opsEach, topics.Config{}), produce.Message{})
		if got := batches[0].Ops(); got != opsEach {
			t.Errorf("got %d ops, want %d", got, opsEach)
		}
		if err := f.Produce.CommitAll(t.Context(), batches, f.newGuard()); !queue.Is(err, queue.KindTooLarge) {
			t.Errorf("with one op too many: got %v, want TooLarge", err)
		}
		f.Must(f.Produce.CommitAll(t.Context(), batches))
	}
}

func TestCommitAllFollowsAClockThatIsAhead(t *testing.T) {
	f := newFixture(t)
	names := f.createQueues(2, topics.Config{})
	head := f.firstHead("q1")
	head.LastAppend = f.Millis().Add(2 * queue.CommitTimeout)
	f.PutRecord(head)
	f.Must(f.Produce.CommitAll(t.Context(), f.prepareEach(f.Produce, names, produce.Message{Body: []byte("x")}), f.newGuard()))
	f.wantCopies(1, []byte("x"), names...)
}

func TestCommitAllBlamesAHeadThatStaysFull(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		s := f.newProducer(withRules(fault.Rule{Op: "trim", Fault: fault.FailBefore}))
		batches := f.prepareEach(s, f.createQueues(2, topics.Config{}), produce.Message{})
		f.fillHeadsOf("q0")
		err := s.CommitAll(t.Context(), batches, f.newGuard())
		if e, ok := errors.AsType[*produce.BatchError](err); !ok || e.Index != 0 || !queue.Is(err, queue.KindThrottled) {
			t.Errorf("got %#v (%[1]v), want Throttled for batch 0", err)
		}
	})
}

func TestCommitAllBlamesTheLargestBatchForTooManyOps(t *testing.T) {
	f := newFixture(t)
	f.createQueues(2, topics.Config{})
	f.createTopic("dedup", topics.Config{DedupWindow: time.Minute})
	sent := make([]produce.Message, meta.MaxTransactOps)
	for i := range sent {
		sent[i].DedupID = fmt.Sprint("id", i)
	}
	batches := f.prepareEach(f.Produce, []string{"q0", "q1"}, produce.Message{})
	err := f.Produce.CommitAll(t.Context(), slices.Insert(batches, 1, f.prepareEach(f.Produce, []string{"dedup"}, sent...)...), f.newGuard())
	if e, ok := errors.AsType[*produce.BatchError](err); !ok || e.Index != 1 || !queue.Is(err, queue.KindTooLarge) {
		t.Errorf("got %#v (%[1]v), want TooLarge for batch 1", err)
	}
}
