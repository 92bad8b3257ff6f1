package scale_test

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// For each state and page size, the pages together list the same segments as an unpaged view.
func TestSegmentPagesAddUpToTheWholeView(t *testing.T) {
	f := newFixture(t)
	f.CreateTopic("t", topics.Config{TargetMessages: 10})
	f.send("t", produce.Idempotency{}, keys("k", 100)...)
	f.Advance(20 * time.Second)
	for range 3 {
		for _, seg := range f.Topic("t").Open {
			f.Must(f.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: seg.ID}))
		}
	}
	f.Advance(time.Minute)
	whole, err := f.Scale.SegmentsPage(t.Context(), "t", scale.Page{})
	if err != nil || len(whole.Segments) != 15 || whole.Next != "" {
		t.Fatalf("got %d segments, the cursor %q and %v; want 15 on one page", len(whole.Segments), whole.Next, err)
	}
	for _, state := range []scale.SegmentState{"", scale.SegmentOpen, scale.SegmentSealed} {
		var want []queue.SegmentID
		for _, s := range whole.Segments {
			if state == "" || scale.StateOf(s.Segment) == state {
				want = append(want, s.ID)
			}
		}
		for _, limit := range []int{1, 4, 15, queue.MaxPageSize} {
			var got []queue.SegmentID
			for p := (scale.Page{Limit: limit, State: state}); ; {
				v, err := f.Scale.SegmentsPage(t.Context(), "t", p)
				if err != nil || len(v.Segments) > limit {
					t.Fatalf("got %d segments and %v, want at most the limit", len(v.Segments), err)
				}
				for _, s := range v.Segments {
					got = append(got, s.ID)
				}
				p.Cursor = v.Next
				if p.Cursor == "" {
					break
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("state %q, limit %d: %v, want %v", state, limit, got, want)
			}
		}
	}
	first := whole.Segments[slices.IndexFunc(whole.Segments, func(s scale.SegmentView) bool { return s.Range == queue.Ring() })]
	if first.Life != 20*time.Second || first.Mean != (record.Rate{Messages: 5, Bytes: first.Mean.Bytes, Commits: 0.05}) {
		t.Errorf("the first segment has the mean rate %+v over %v, want 5 messages per second over 20s", first.Mean, first.Life)
	}
	for _, p := range []scale.Page{{Limit: -1}, {Limit: queue.MaxPageSize + 1}, {State: "shut"}} {
		if _, err := f.Scale.SegmentsPage(t.Context(), "t", p); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%+v: got %v, want Invalid", p, err)
		}
	}
}
