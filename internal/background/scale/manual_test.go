package scale_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestManualSplitAndMerge(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	first := f.send("t", produce.Idempotency{}, keys("k", 100)...)
	seg := first[0].Segment
	dryRun, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg, Into: 4, DryRun: true})
	if err != nil || len(dryRun.Successors) != 0 || len(dryRun.Ranges) != 4 || len(f.Topic("t").Open) != 1 {
		t.Fatalf("dry run = %+v, %v; want 4 ranges and no change", dryRun, err)
	}
	made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg, Into: 4})
	if err != nil || !slices.Equal(made.Ranges, dryRun.Ranges) || len(made.Successors) != 4 {
		t.Fatalf("Split = %+v, %v; want the 4 ranges of the dry run", made, err)
	}
	f.checkTiling("t")
	// The producer still has the old map.
	second := f.send("t", produce.Idempotency{}, keys("k", 100)...)
	seen := make(map[queue.SegmentID]bool)
	for _, id := range second {
		seen[id.Segment] = true
		if id.Segment == seg {
			t.Fatalf("%v is in the sealed segment", id)
		}
	}
	if len(seen) != 4 {
		t.Errorf("messages went to %d segments, want 4", len(seen))
	}
	merged, err := f.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: made.Successors[1:3]})
	if err != nil || len(merged.Successors) != 1 {
		t.Fatalf("Merge = %+v, %v; want one new segment", merged, err)
	}
	f.checkTiling("t")
	child := f.Topic("t").Segment(merged.Successors[0])
	if len(child.Predecessors) != 2 || !slices.Contains(child.Predecessors, made.Successors[1]) || !slices.Contains(child.Predecessors, made.Successors[2]) {
		t.Errorf("got the predecessors %v, want the two merged segments", child.Predecessors)
	}
	f.send("t", produce.Idempotency{}, keys("k", 100)...)
	if n := f.countMessages("t"); n != 300 {
		t.Errorf("%d messages, want 300", n)
	}
	events, _, err := f.Scale.Events(t.Context(), "", "", 10)
	if err != nil || len(events) != 2 || events[0].Action != record.ActionMerge && events[1].Action != record.ActionMerge {
		t.Errorf("got %d events, %v; want a split and a merge", len(events), err)
	}
	v, err := f.Scale.SegmentsPage(t.Context(), "t", scale.Page{})
	if err != nil || len(v.Segments) != 6 || v.Epoch != 3 {
		t.Errorf("SegmentsPage = %+v, %v; want 6 segments at epoch 3", v, err)
	}
}

// A single message must not count as a hot bucket, which would yield fewer parts than requested.
func TestSplitIgnoresTheSlotsOfAFewMessages(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{})
	seg := f.send("t", produce.Idempotency{}, "one")[0].Segment
	made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg, Into: 8})
	if err != nil || len(made.Successors) != 8 || made.Ranges[0].Len() != queue.Slots/8 {
		t.Errorf("Split = %+v, %v; want 8 equal parts", made, err)
	}
}

// beforeTransaction calls others once, before the first transaction.
type beforeTransaction struct {
	meta.Store
	others func()
}

func (m *beforeTransaction) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if others := m.others; others != nil {
		m.others = nil
		others()
	}
	return m.Store.Transact(ctx, ops)
}

// A manual split succeeds although another segment is split concurrently. If the same segment is, it fails because the
// segment is sealed.
func TestManualSplitReplansAfterAConcurrentChange(t *testing.T) {
	for name, same := range map[string]bool{"another": false, "the same": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("t", topics.Config{MinSegments: 4})
			open := f.Topic("t").Open
			theirs, other := open[3].ID, f.Scale
			if same {
				theirs = open[0].ID
			}
			f.Restart(testsys.WithMeta(&beforeTransaction{f.Records, func() {
				if _, err := other.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: theirs}); err != nil {
					t.Error(err)
				}
			}}))
			made, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: open[0].ID})
			var e *queue.Error
			switch {
			case !same && (err != nil || len(made.Successors) != 2 || len(f.Topic("t").Open) != 6):
				t.Errorf("Split = %+v, %v; want both splits to succeed", made, err)
			case same && (!errors.As(err, &e) || e.Code != queue.CodeSegmentSealed):
				t.Errorf("Split = %+v, %v; want a sealed segment", made, err)
			}
			f.checkTiling("t")
		})
	}
}

func TestManualChangesRejectInvalidRequests(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{MinSegments: 2, MaxSegments: 3})
	open := f.Topic("t").Open
	a, b := open[0].ID, open[1].ID
	split := func(req scale.SplitRequest) error {
		req.Topic = "t"
		_, err := f.Scale.Split(t.Context(), req)
		return err
	}
	merge := func(ids ...queue.SegmentID) error {
		_, err := f.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: ids})
		return err
	}
	for name, tc := range map[string]struct {
		err  error
		kind queue.Kind
	}{
		"into one":          {split(scale.SplitRequest{Segment: a, Into: 1}), queue.KindInvalid},
		"into too many":     {split(scale.SplitRequest{Segment: a, Into: queue.MaxSplit + 1}), queue.KindInvalid},
		"both":              {split(scale.SplitRequest{Segment: a, Into: 2, At: []queue.Slot{5}}), queue.KindInvalid},
		"at its start":      {split(scale.SplitRequest{Segment: a, At: []queue.Slot{0}}), queue.KindInvalid},
		"outside":           {split(scale.SplitRequest{Segment: a, At: []queue.Slot{40000}}), queue.KindInvalid},
		"descending":        {split(scale.SplitRequest{Segment: a, At: []queue.Slot{9, 8}}), queue.KindInvalid},
		"too many slots":    {split(scale.SplitRequest{Segment: a, At: make([]queue.Slot, queue.MaxSplit)}), queue.KindInvalid},
		"above the maximum": {split(scale.SplitRequest{Segment: a, Into: 3}), queue.KindConflict},
		"no such segment":   {split(scale.SplitRequest{Segment: "none"}), queue.KindNotFound},
		"one alone":         {merge(a), queue.KindInvalid},
		"one twice":         {merge(a, a), queue.KindInvalid},
		"below the minimum": {merge(a, b), queue.KindConflict},
	} {
		if !queue.Is(tc.err, tc.kind) {
			t.Errorf("%s: %v, want %v", name, tc.err, tc.kind)
		}
	}
	f.Must(split(scale.SplitRequest{Segment: a, At: []queue.Slot{100}}))
	if err := split(scale.SplitRequest{Segment: a}); !queue.Is(err, queue.KindConflict) {
		t.Errorf("split of a sealed segment: got %v, want Conflict", err)
	}
	parts := f.Topic("t").Open
	if err := merge(parts[0].ID, parts[2].ID); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("merge of non-adjacent segments: got %v, want Invalid", err)
	}
	if _, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "none", Segment: a}); !queue.Is(err, queue.KindNotFound) {
		t.Errorf("split in a missing topic: got %v, want NotFound", err)
	}
}

// An idempotent request that is retried after a split or merge finds what its first attempt committed to segments that
// are now sealed.
func TestRetryIsRecognizedAcrossChanges(t *testing.T) {
	for name, idem := range map[string]func(n uint64) produce.Idempotency{
		"sequence": func(n uint64) produce.Idempotency { return produce.Idempotency{ProducerID: "p", Sequence: n} },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("t", topics.Config{})
			ks := keys("k", 50)
			f.send("t", idem(1), keys("x", 3)...)
			first := f.send("t", idem(2), ks...)
			parts, err := f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: first[0].Segment, Into: 4})
			if err != nil {
				t.Fatal(err)
			}
			f.Advance(time.Minute)
			if again := f.send("t", idem(2), ks...); !slices.Equal(again, first) {
				t.Errorf("after the split the retry returns different ids")
			}
			// After another split and a merge, the first attempt lies several changes back.
			f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: parts.Successors[0]}))
			f.Must(f.Scale.Merge(t.Context(), scale.MergeRequest{Topic: "t", Segments: parts.Successors[1:]}))
			f.Advance(queue.ProducerWindow - time.Minute - time.Second) // the latest retry that is guaranteed to work
			if again := f.send("t", idem(2), ks...); !slices.Equal(again, first) {
				t.Errorf("after the merge the retry returns different ids")
			}
			if _, err := f.trySend(t.Context(), "t", idem(1), keys("x", 3)...); !queue.Is(err, queue.KindConflict) {
				t.Errorf("older sequence: got %v, want Conflict", err)
			}
			next := f.send("t", idem(3), ks...)
			if slices.ContainsFunc(next, func(id queue.MessageID) bool { return slices.Contains(first, id) }) {
				t.Error("the next sequence returns the previous one's ids")
			}
			if again := f.send("t", idem(3), ks...); !slices.Equal(again, next) {
				t.Error("the next sequence's retry returns different ids")
			}
			if n := f.countMessages("t"); n != 103 {
				t.Errorf("%d messages, want 103", n)
			}
		})
	}
}
