package segment_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// appendFunc makes a commit to the fixture's segment.
type appendFunc func(*fixture, *segment.Log, segment.Commit) (segment.Committed, error)

// appendMethods returns the methods that append, which must agree on what they report.
func appendMethods() map[string]appendFunc {
	return map[string]appendFunc{
		"Append": func(f *fixture, log *segment.Log, c segment.Commit) (segment.Committed, error) {
			return log.Append(f.t.Context(), c)
		},
		"AppendEach": func(f *fixture, log *segment.Log, c segment.Commit) (done segment.Committed, err error) {
			log.AppendEach(f.t.Context(), []segment.Commit{c}, func(_ int, d segment.Committed, e error) { done, err = d, e })
			return done, err
		},
		"AppendIf": func(f *fixture, log *segment.Log, c segment.Commit) (segment.Committed, error) {
			done, err := log.AppendIf(f.t.Context(), []segment.Commit{c}, map[queue.SegmentID]queue.Offset{c.Segment.ID: f.head().Next})
			if err != nil {
				return segment.Committed{}, err
			}
			return done[0], nil
		},
	}
}

func withFullTail(f *fixture, _ *segment.Commit) { f.fillHead(0) }

func withLargeHead(f *fixture, c *segment.Commit) {
	c.Refs[0].Headers = make([]byte, meta.MaxRecordBytes/2)
	f.fillHead(meta.MaxRecordBytes / 2)
}

func TestAppendOvercomesObstacles(t *testing.T) {
	obstacles := map[string]func(*fixture, *segment.Commit){
		"none":       func(*fixture, *segment.Commit) {},
		"full tail":  withFullTail,
		"large head": withLargeHead,
		"clock ahead": func(f *fixture, c *segment.Commit) {
			f.changeHead(func(h *record.Head) { h.LastAppend = c.Deadline + 1 })
		},
		"evicted producers": func(f *fixture, c *segment.Commit) {
			c.Producer = &record.Sequence{ID: "p", Number: 1}
			f.changeHead(func(h *record.Head) { h.ProducersEvicted = true })
		},
	}
	for method, appendTo := range appendMethods() {
		for name, obstacle := range obstacles {
			for _, failure := range []fault.Fault{fault.None, fault.FailBefore, fault.FailAfter, fault.Late} {
				simulate(t, fmt.Sprint(method, "/", name, "/", failure), func(t *testing.T, f *fixture) {
					f.mustAppend(f.log, f.commit(0, 2))
					c := f.commit(255, 3)
					obstacle(f, &c)
					next := f.head().Next
					plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: failure})
					done, err := appendTo(f, f.newLog(f.Faulty(plan)), c)
					if err != nil || done.Offset != next || done.Count != 3 || done.At != c.At || done.Repeated {
						t.Errorf("got %+v, %v; want 3 new messages at %d", done, err, next)
					}
					f.roll()
					plan.Release()
					f.wantNext(segID, next+3)
				})
			}
		}
	}
}

func TestAppendReportsWhyNothingWasAppended(t *testing.T) {
	for name, c := range map[string]struct {
		setup  func(*fixture, *segment.Commit)
		faults []fault.Rule
		want   queue.Kind
	}{
		"deleted segment": {setup: func(f *fixture, c *segment.Commit) { c.Segment.ID = f.IDs.Segment() }, want: queue.KindNotFound},
		"sealed, after a lost write": {
			func(f *fixture, _ *segment.Commit) { f.seal() }, []fault.Rule{{Op: "append", Nth: 1, Fault: fault.Late}}, queue.KindSealed,
		},
		"large payload": {
			setup: func(_ *fixture, c *segment.Commit) {
				c.Payload = &record.Payload{ID: "1", Data: make([]byte, meta.MaxRecordBytes)}
			},
			want: queue.KindTooLarge,
		},
		"store is down":               {faults: []fault.Rule{{Fault: fault.FailBefore}}, want: queue.KindUnavailable},
		"every write is lost":         {faults: []fault.Rule{{Op: "append", Fault: fault.Late}}, want: queue.KindOutcomeUnknown},
		"full tail cannot be rolled":  {withFullTail, []fault.Rule{{Op: "trim", Fault: fault.FailBefore}}, queue.KindUnavailable},
		"large head cannot be rolled": {withLargeHead, []fault.Rule{{Op: "trim", Fault: fault.FailBefore}}, queue.KindThrottled},
		"large head cannot be read":   {withLargeHead, []fault.Rule{{Op: "get", Fault: fault.FailBefore}}, queue.KindUnavailable},
		"crash while rolling":         {withLargeHead, []fault.Rule{{Op: "trim", Fault: fault.CrashBefore}}, queue.KindCanceled},
		"too late, after a lost write": {
			func(f *fixture, _ *segment.Commit) {
				f.Advance(queue.MaxCommitDelay + time.Millisecond)
				f.mustAppend(f.log, f.commit(1, 1))
			},
			[]fault.Rule{{Op: "append", Nth: 1, Fault: fault.Late}},
			queue.KindOutcomeUnknown,
		},
	} {
		for method, appendTo := range appendMethods() {
			simulate(t, method+"/"+name, func(t *testing.T, f *fixture) {
				commit := f.commit(255, 3)
				if c.setup != nil {
					c.setup(f, &commit)
				}
				next := f.head().Next
				plan := fault.NewPlan(fault.Options{}, c.faults...)
				if _, err := appendTo(f, f.newLog(f.Faulty(plan)), commit); !queue.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
				f.wantNext(segID, next)
			})
		}
	}
}

func TestAppendThatTheStandbyLacksIsNotAcknowledged(t *testing.T) {
	for method, appendTo := range appendMethods() {
		simulate(t, method, func(t *testing.T, f *fixture) {
			store := fault.NewReplicated(f.Records, newFixture(t).Records)
			store.DisconnectAfter(0)
			if _, err := appendTo(f, f.newLog(store, f.Objects), f.commit(1, 3)); !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("got %v, want OutcomeUnknown", err)
			}
			f.wantNext(segID, 3)
		})
	}
}

func TestAppendOfRefsThatAreInTheTail(t *testing.T) {
	f := newFixture(t)
	f.mustAppend(f.log, f.commit(1, 2))
	stored := f.commit(2, 3)
	f.mustAppend(f.log, stored)
	if done := f.mustAppend(f.log, stored); !done.Repeated || done.Offset != 2 || done.Count != 3 {
		t.Errorf("the same refs: got %+v, want a repeat of 3 messages at 2", done)
	}
	mixed := f.commit(3, 1)
	mixed.Refs = append(mixed.Refs, stored.Refs...)
	if _, err := f.log.Append(t.Context(), mixed); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("a new ref and a stored one: got %v, want Corrupt", err)
	}
	f.seal()
	if done := f.mustAppend(f.log, stored); !done.Repeated || done.Offset != 2 {
		t.Errorf("the same refs after a seal: got %+v, want a repeat at 2", done)
	}
	f.wantNext(segID, 5)
}

func TestRetryTellsThePartsOfABatchApart(t *testing.T) {
	f := newFixture(t)
	for _, repeated := range []bool{false, true} {
		for first := range uint32(2) {
			c := f.commit(1, 1)
			c.Refs[0].First = first
			c.Retry = true
			if done := f.mustAppend(f.log, c); done.Offset != queue.Offset(first) || done.Repeated != repeated {
				t.Errorf("part %d: got %+v, want Repeated %v", first, done, repeated)
			}
			f.roll()
		}
	}
}

// A write takes effect and leaves the tail before its writer learns that the response is lost. Only a search can find it.
func TestRolledCommitWithALostResponseIsNotRepeated(t *testing.T) {
	for _, search := range []fault.Fault{fault.None, fault.FailBefore} {
		simulate(t, search.String(), func(t *testing.T, f *fixture) {
			c := f.commit(1, 3)
			c.FirstAttempt = func(ctx context.Context, _ queue.TopicID, op record.Append) (meta.Result, error) {
				f.Must(f.Records.Apply(ctx, op))
				f.roll()
				return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
			}
			done, err := f.newLog(f.Faulty(fault.NewPlan(fault.Options{}, fault.Rule{Op: "query", Fault: search}))).Append(t.Context(), c)
			if search == fault.None && (err != nil || done.Offset != 0 || done.Count != 3 || done.Repeated) {
				t.Errorf("got %+v, %v; want 3 new messages at 0", done, err)
			}
			if search != fault.None && !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("got %v, want OutcomeUnknown", err)
			}
			f.wantNext(segID, 3)
		})
	}
}

// After Sealed, the caller would append the messages elsewhere.
func TestSealIsNotReportedIfTheSearchFails(t *testing.T) {
	for method, appendTo := range appendMethods() {
		simulate(t, method, func(t *testing.T, f *fixture) {
			var plan *fault.Plan
			arrive := func(context.Context) {
				plan.Release()
				f.roll()
				f.seal()
			}
			plan = fault.NewPlan(fault.Options{Before: arrive}, fault.Rule{Op: "query", Fault: fault.FailBefore},
				fault.Rule{Op: "append", Nth: 1, Fault: fault.Late}, fault.Rule{Op: "append", Nth: 2, Fault: fault.Delay})
			if _, err := appendTo(f, f.newLog(f.Faulty(plan)), f.commit(1, 3)); !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("got %v, want OutcomeUnknown", err)
			}
			f.wantNext(segID, 3)
		})
	}
}

// unrollableStore fails every transaction, and so every roll, with an error that is not retryable.
type unrollableStore struct{ meta.Store }

func (unrollableStore) Transact(context.Context, []meta.Op) ([]meta.Result, error) {
	return nil, &queue.Error{Op: "test", Kind: queue.KindCorrupt}
}

func TestPermanentFailureOfARollIsReported(t *testing.T) {
	for name, fill := range map[string]func(*fixture, *segment.Commit){"full tail": withFullTail, "large head": withLargeHead} {
		simulate(t, name, func(t *testing.T, f *fixture) {
			c := f.commit(255, 1)
			fill(f, &c)
			log := f.newLog(unrollableStore{f.Records}, f.Objects)
			for method, appendTo := range appendMethods() {
				if _, err := appendTo(f, log, c); !queue.Is(err, queue.KindCorrupt) {
					t.Errorf("%s: got %v, want Corrupt", method, err)
				}
			}
			_, outcome, err := log.TransactWith(t.Context(), []meta.Op{c.Op()}, f.Records.Transact)
			if outcome != segment.Failed || !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("Transact: got outcome %d, %v; want Failed, Corrupt", outcome, err)
			}
		})
	}
}
