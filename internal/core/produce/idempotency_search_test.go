package produce_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A first attempt crashes after its append, which then leaves the tail. A retry that cannot search for it must not append.
func TestRetrySearchesForACrashedAttemptAtEachFault(t *testing.T) {
	key, producer := produce.Idempotency{IdempotencyKey: "k"}, produce.Idempotency{ProducerID: "p", Sequence: 1}
	split := func(f *fixture) { f.splitTopic("q") }
	seal := func(f *fixture) { f.Must(f.Topics.MarkSealed(f.t.Context(), "q", false)) }
	forget := func(f *fixture) {
		head := f.firstHead("q")
		head.Producers = nil
		f.PutRecord(head)
		f.Advance(queue.ProducerWindow)
	}
	for name, c := range map[string]struct {
		idempotency produce.Idempotency
		dedup       bool
		change      func(*fixture)
	}{
		"key, split":                    {key, false, split},
		"key, seal":                     {key, false, seal},
		"producer, split":               {producer, false, split},
		"producer, seal":                {producer, false, seal},
		"dedup IDs, split":              {dedup: true, change: split},
		"dedup IDs, forgotten producer": {dedup: true, change: forget},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f := newBilledFixture(t, c.dedup)
					f.createTopic("q", topics.Config{DedupWindow: time.Hour})
					req := produce.Request{Topic: "q", Messages: messages(6, "x", 6), Idempotency: c.idempotency}
					for i := range req.Messages {
						if c.dedup {
							req.Messages[i].DedupID = strconv.Itoa(i)
						}
					}
					_, _ = f.NewProcess(withRules(fault.Rule{Op: "append", Fault: fault.CrashAfter})).TrySend(req)
					f.wantCopies(1, req.Messages[0].Body, "q")
					f.Must(f.Produce.Log.Roll(t.Context(), f.firstHead("q")))
					f.evictProducers("q")
					c.change(f)

					f.Advance(queue.CommitTimeout + time.Second)
					result, err := f.NewProcess(testsys.WithFaults(plan)).TrySend(req)
					if err != nil && len(plan.Fired()) > 0 {
						f.Advance(queue.CommitTimeout + time.Second)
						result, err = f.NewProcess().TrySend(req)
					}
					f.Must(err)
					f.wantStoredAs(req, result)
				})
			}, fault.FailBefore)
		})
	}
}

func TestRetryAfterAMergeAppendsOnlyWhatIsMissing(t *testing.T) {
	for kind, idem := range idempotencyKinds {
		for failing := range 2 {
			simulate(t, fmt.Sprint(kind, ", segment ", failing), func(t *testing.T) {
				f := newFixture(t)
				f.createTopic("t", topics.Config{MinSegments: 2})
				open := f.Topic("t").Open
				req := produce.Request{Topic: "t", Messages: messages(12, "x", 12), Idempotency: idem}
				down := fault.Rule{Op: "append", Key: record.HeadKey(open[failing].ID).PK, Fault: fault.FailBefore}
				if _, err := f.NewProcess(withRules(down)).TrySend(req); err == nil || len(f.bodies("t")) == 0 {
					t.Fatalf("got %v, want a partial failure", err)
				}
				f.MergeSegments(open[0], open[1])
				for range 2 {
					result, err := f.NewProcess().TrySend(req)
					f.Must(err)
					f.wantStoredAs(req, result)
				}
			})
		}
	}
}

func TestOldSequenceIsRejectedAfterASplit(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{})
	req := produce.Request{Topic: "t", Messages: messages(1, "x", 0), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 2}}
	first := f.mustProduce(req)
	f.splitTopic("t")
	req.Idempotency.Sequence = 1
	_, err := f.NewProcess().TrySend(req)
	teststore.WantCode(t, err, queue.CodeSequenceOutOfOrder)
	f.wantStoredAs(req, first)
}

func TestStaleRetryFindsTheBarrierOfASplitSegment(t *testing.T) {
	s := newChangedTopic(t, 0, time.Minute, 1, nil, nil)
	req := produce.Request{Topic: "t", Messages: messages(6, "x", 6), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}
	first := s.produceAll(t, s.current, req)
	s.splitTopic("t")
	if again := s.produceAll(t, s.stale, req); !slices.Equal(again, first) {
		t.Errorf("the retry got %v, want %v", again, first)
	}
	if appended, delayed := s.countStored(t); appended != 0 || delayed != 6 {
		t.Errorf("got %d in segments and %d delayed, want 0 and 6", appended, delayed)
	}
}

func TestAttemptThatLosesTheRaceForItsRecordFollowsTheWinner(t *testing.T) {
	f := newFixture(t)
	f.createTopic("t", topics.Config{DedupWindow: time.Hour})
	req := produce.Request{Topic: "t", Messages: messages(2, "x", 0), Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}
	req.Messages[0].DedupID = "d"
	var winner produce.Result
	overtake := fault.Options{Before: func(context.Context) { winner = f.mustProduce(req) }}
	loser, err := f.NewProcess(testsys.WithFaults(fault.NewPlan(overtake, fault.Rule{Op: "put attempt", Nth: 1, Fault: fault.Delay}))).TrySend(req)
	f.Must(err)
	f.wantStoredAs(req, winner)
	f.wantStoredAs(req, loser)
}
