package produce_test

import (
	"fmt"
	"maps"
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
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// newTwoSegmentFixture returns a fixture whose topic "t" has two open segments.
func newTwoSegmentFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	f.splitLastSegment()
	return f
}

func (f *fixture) splitLastSegment() {
	open := f.Topic("t").Open
	f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: "t", Segment: open[len(open)-1].ID, Into: 2}))
}

// fillHeadsOf fills the tail of every open segment with copies of one ref.
func (f *fixture) fillHeadsOf(topic string) {
	f.Send(topic, messages(8, "filler", 8)...)
	for _, seg := range f.Topic(topic).Open {
		head, err := f.Produce.Log.Head(f.t.Context(), seg.ID)
		f.Must(err)
		copies := slices.Repeat(head.Tail, queue.MaxTailRefs-1)
		for i := range copies {
			copies[i].ID = f.IDs.Nonce()
		}
		for refs := range slices.Chunk(copies, queue.MaxAppendRefs) {
			f.Must(f.Records.Apply(f.t.Context(), record.Append{Segment: seg.ID, Epoch: seg.Epoch, Refs: refs}))
		}
	}
}

// newGuard returns an op that succeeds only once.
func (f *fixture) newGuard() meta.Put {
	return meta.Put{Record: new(record.Occurrence), If: meta.Absent(), Version: meta.NewVersion(f.Produce.IDs)}
}

// wantAtomic checks that the topic has each sent message once if the guard's record exists, and none otherwise. It
// reports whether the record exists.
func (f *fixture) wantAtomic(guard meta.Put, sent []produce.Message) bool {
	f.t.Helper()
	var want []string
	_, err := f.Records.Get(f.t.Context(), guard.Target())
	if err == nil {
		for _, m := range sent {
			want = append(want, string(m.Body))
		}
	}
	slices.Sort(want)
	got := slices.Sorted(maps.Values(f.bodies("t")))
	got = slices.DeleteFunc(got, func(body string) bool { return strings.HasPrefix(body, "filler") })
	if !slices.Equal(got, want) {
		f.t.Fatalf("the topic has %d messages, want the %d that were committed", len(got), len(want))
	}
	return err == nil
}

func TestPreparedBatchIsAtomicAtEachStep(t *testing.T) {
	obstacles := map[string]func(*fixture){
		"no obstacle": func(*fixture) {}, "split": (*fixture).splitLastSegment, "full heads": func(f *fixture) { f.fillHeadsOf("t") },
	}
	for name, obstacle := range obstacles {
		for objects, bodyBytes := range []int{10, 1000} {
			t.Run(fmt.Sprintf("%s, %d objects", name, objects), func(t *testing.T) {
				sent := messages(40, strings.Repeat("x", bodyBytes), 20)
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					f := newTwoSegmentFixture(t)
					prepared, err := f.newProducer(testsys.WithFaults(plan)).Prepare(f.Topic("t"), sent...)
					f.Must(err)
					obstacle(f)
					guard := f.newGuard()

					_, err = prepared.Commit(t.Context(), guard)
					committed := f.wantAtomic(guard, sent)
					if len(plan.Fired()) == 0 && (err != nil || len(f.ObjectKeys()) != objects) {
						t.Fatalf("without a fault: error %v, objects %v", err, f.ObjectKeys())
					}
					if !plan.Crashed() && committed != (err == nil) && !queue.Is(err, queue.KindOutcomeUnknown) {
						t.Fatalf("committed is %v, but the error is %v", committed, err)
					}

					plan.Heal()
					_, err = prepared.Commit(t.Context(), guard)
					if !f.wantAtomic(guard, sent) || meta.IsConditionFailed(err, meta.ReasonExists) != committed {
						t.Fatalf("committed was %v, and the retry returned %v", committed, err)
					}
				})
			})
		}
	}
}

func TestPreparedBatchStoreCalls(t *testing.T) {
	for bodyBytes, want := range map[int]string{
		10:   "append 2, put occurrence 1, put payload 1, transact 1",
		1000: "append 2, create object 1, put occurrence 1, transact 1",
	} {
		f := newTwoSegmentFixture(t)
		prepared, err := f.Produce.Prepare(f.Topic("t"), messages(40, strings.Repeat("x", bodyBytes), 20)...)
		f.Must(err)
		f.WantOps("commit", want, func() { f.Must(prepared.Commit(t.Context(), f.newGuard())) })
		f.Audit()
	}
}

func TestPreparedBatchIsRejectedAsAWhole(t *testing.T) {
	f := newTwoSegmentFixture(t)
	sent := messages(40, "body", 20)
	for _, bad := range []produce.Message{{TTL: -1}, {Delay: time.Second, HasDelay: true}, {DedupID: "id"}} {
		_, err := f.Produce.Prepare(f.Topic("t"), sent[0], bad)
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
	}

	prepared, err := f.Produce.Prepare(f.Topic("t"), sent...)
	f.Must(err)
	guard := f.newGuard()
	_, err = prepared.Commit(t.Context(), slices.Repeat([]meta.Op{guard}, meta.MaxTransactOps-2)...)
	if !queue.Is(err, queue.KindTooLarge) {
		t.Errorf("with too many ops: got %v, want TooLarge", err)
	}
	f.Advance(queue.MaxCommitDelay + time.Second)
	_, err = prepared.Commit(t.Context(), guard)
	if !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("with an old batch: got %v, want Unavailable", err)
	}
	if f.wantAtomic(guard, sent) {
		t.Error("a rejected batch was committed")
	}
}
