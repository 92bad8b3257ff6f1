package segment_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// conditionalCommits returns a commit of two messages for the fixture's segment and one for a new segment. It expects those
// segments and a third one to be empty.
func (f *fixture) conditionalCommits() (_ []segment.Commit, next map[queue.SegmentID]queue.Offset, third *record.Segment) {
	second := f.commit(2, 2)
	second.Segment = f.addSegment()
	third = f.addSegment()
	return []segment.Commit{f.commit(1, 2), second}, map[queue.SegmentID]queue.Offset{segID: 0, second.Segment.ID: 0, third.ID: 0}, third
}

func TestAppendIfMakesEachCommitOnce(t *testing.T) {
	for _, failure := range []fault.Fault{fault.None, fault.FailBefore, fault.FailAfter, fault.Late} {
		simulate(t, failure.String(), func(t *testing.T, f *fixture) {
			commits, next, _ := f.conditionalCommits()
			f.mustAppend(f.log, f.commit(9, 5))
			next[segID] = 5
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Fault: failure})
			for _, repeated := range []bool{false, true} {
				done, err := f.newLog(f.Faulty(plan)).AppendIf(t.Context(), commits, next)
				f.Must(err)
				plan.Release()
				for i, c := range commits {
					want := next[c.Segment.ID]
					if done[i].Offset != want || done[i].Count != 2 || done[i].Repeated != repeated {
						t.Errorf("commit %d: got %+v, want 2 messages at %d and Repeated %v", i, done[i], want, repeated)
					}
					f.wantNext(c.Segment.ID, want+2)
				}
			}
		})
	}
}

func TestAppendIfChecksEverySegment(t *testing.T) {
	for moved := range 3 {
		f := newFixture(t)
		commits, next, third := f.conditionalCommits()
		other := f.commit(9, 1)
		other.Segment = []*record.Segment{f.segment, commits[1].Segment, third}[moved]
		f.mustAppend(f.log, other)
		if _, err := f.log.AppendIf(t.Context(), commits, next); !meta.IsConditionFailed(err, meta.ReasonNext) {
			t.Errorf("segment %d has grown: got %v, want ReasonNext", moved, err)
		}
		next[other.Segment.ID]++
		for id, want := range next {
			f.wantNext(id, want)
		}
	}
}

func TestAppendIfRejectsASequenceThatOnlySomeSegmentsHave(t *testing.T) {
	for stored := range 2 {
		for _, ref := range []byte{byte(stored + 1), 9} {
			f := newFixture(t)
			commits, next, _ := f.conditionalCommits()
			commits[stored].Producer = &record.Sequence{ID: "p", Number: 1}
			earlier := commits[stored]
			earlier.Refs = f.commit(ref, 2).Refs
			f.mustAppend(f.log, earlier)
			next[earlier.Segment.ID] = 2
			_, err := f.log.AppendIf(t.Context(), commits, next)
			teststore.WantCode(t, err, queue.CodeSequenceOutOfOrder)
			f.wantNext(commits[1-stored].Segment.ID, 0)
		}
	}
}

func TestAppendIfReportsAMismatchOnlyIfItIsFinal(t *testing.T) {
	const expected = 5
	for name, c := range map[string]struct {
		next    queue.Offset
		start   queue.Offset
		first   fault.Fault
		unknown bool
	}{
		"behind":                           {4, 0, fault.None, false},
		"behind, with a write in flight":   {4, 0, fault.Late, true},
		"ahead, with a write in flight":    {6, expected, fault.Late, false},
		"truncated":                        {7, 6, fault.None, false},
		"truncated, after a lost response": {7, 6, fault.FailAfter, true},
	} {
		simulate(t, name, func(t *testing.T, f *fixture) {
			f.mustAppend(f.log, f.commit(9, uint32(c.next)))
			f.changeHead(func(h *record.Head) { h.Start = c.start })
			log := f.newLog(f.Faulty(fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Nth: 1, Fault: c.first})))
			_, err := log.AppendIf(t.Context(), []segment.Commit{f.commit(1, 1)}, map[queue.SegmentID]queue.Offset{segID: expected})
			if queue.Is(err, queue.KindOutcomeUnknown) != c.unknown || meta.IsConditionFailed(err, meta.ReasonNext) == c.unknown {
				t.Errorf("got %v, want an unknown outcome: %v", err, c.unknown)
			}
		})
	}
}

func TestAppendIfRollsTheOneHeadThatIsTooLarge(t *testing.T) {
	f := newFixture(t)
	commits, next, _ := f.conditionalCommits()
	withLargeHead(f, &commits[0])
	next[segID] = f.head().Next
	f.Must(f.log.AppendIf(t.Context(), commits, next))
	f.wantNext(segID, next[segID]+2)
}
