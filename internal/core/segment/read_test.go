package segment_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// latePages returns nothing for its first queries, as if a roll's page became visible a moment after its trim.
type latePages struct {
	meta.Store
	late *int
}

func (s latePages) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if *s.late > 0 {
		*s.late--
		return meta.Page{}, nil
	}
	return s.Store.Query(ctx, q)
}

// Messages that were just rolled are readable even if their page cannot be found at first.
func TestReadWaitsForPageThatAppearsLate(t *testing.T) {
	f := newFixture(t)
	for i := range queue.RollRefs {
		if _, err := f.log.Append(t.Context(), f.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	for late, want := range map[int]int{0: queue.RollRefs, 2: queue.RollRefs, 100: 0} {
		left := late
		log := f.newLog(latePages{f.Records, &left}, f.Objects)
		head, err := log.Head(t.Context(), segID)
		if err != nil || len(head.Tail) != 0 {
			t.Fatalf("got head %+v, %v; want an empty tail", head, err)
		}
		found := 0
		for _, err := range log.Refs(t.Context(), head, 0) {
			if err == nil {
				found++
			} else if want != 0 || !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("%d empty queries: %v", late, err)
			}
		}
		if found != want {
			t.Errorf("%d empty queries: %d refs, want %d", late, found, want)
		}
	}
}

// A retry finds what the first attempt appended, or that it appended nothing, with a few reads however much the segment
// has grown since.
func TestRetryFindsCommitFarBack_Slow(t *testing.T) {
	const before, after = 100 * queue.RollRefs, 1000 * queue.RollRefs
	for _, appended := range []bool{true, false} {
		f := newFixture(t)
		// other appends n unrelated refs, a thousand per second.
		other := func(n int) {
			for i := range n {
				if i%1000 == 0 {
					f.Advance(time.Second)
				}
				c := f.commit(byte(i), 1)
				c.Refs[0].ID[1] = 1
				if _, err := f.log.Append(t.Context(), c); err != nil {
					t.Fatal(err)
				}
			}
		}
		other(before)
		f.Advance(time.Second)
		first := f.commit(200, 3)
		if appended {
			if _, err := f.log.Append(t.Context(), first); err != nil {
				t.Fatal(err)
			}
		}
		other(after)

		m := meter.New()
		log := f.newLog(m.Meta(f.Records), f.Objects)
		again := first
		again.Retry, again.Deadline = true, f.Millis().Add(queue.CommitTimeout)
		done, err := log.Append(t.Context(), again)
		if err != nil {
			t.Fatal(err)
		}
		want := queue.Offset(before)
		if !appended {
			want += after
		}
		if done.Offset != want || done.Count != 3 || done.Repeated != appended {
			t.Errorf("appended before: %v; the retry got %+v, want offset %d", appended, done, want)
		}
		// Bisection finds the first page that may hold the commit. From there on, one query reads a hundred pages.
		if n := m.Snapshot().Ops("query"); n > 35 {
			t.Errorf("appended before: %v; got %d queries, want at most 35", appended, n)
		}
	}
}

// Since yields every ref that a commit with the given time may have appended, and few earlier ones.
func TestSinceStartsNearTheGivenTime(t *testing.T) {
	f := newFixture(t)
	const commits, each = 40 * queue.RollRefs, 100
	begin := f.Now()
	for i := range commits {
		if i%each == 0 {
			f.Advance(time.Second)
		}
		if _, err := f.log.Append(t.Context(), f.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	head, err := f.log.Head(t.Context(), segID)
	if err != nil {
		t.Fatal(err)
	}
	for second := range commits/each + 3 {
		at := queue.MillisOf(begin.Add(time.Duration(second) * time.Second))
		first, next := head.Next, queue.Offset(0) // the values if there are no refs
		for loc, err := range f.log.Since(t.Context(), head, at) {
			if err != nil {
				t.Fatal(err)
			}
			if first == head.Next {
				first = loc.Offset
			} else if loc.Offset != next {
				t.Fatalf("since %d s: offset %d comes after %d", second, loc.Offset, next)
			}
			next = loc.End()
		}
		want := min(queue.Offset(max(0, second-1)*each), head.TailFirst)
		if first > want || want-first >= queue.RollRefs || next != head.Next && want != head.Next {
			t.Errorf("since %d s: %d to %d, want a page that holds %d or the tail, to %d", second, first, next, want, head.Next)
		}
	}
	for loc, err := range f.log.Since(t.Context(), &record.Head{Segment: segID}, 1) {
		t.Errorf("an empty segment has %v (%v)", loc, err)
	}
}

func TestCopiedHeadersNameNoTargetSubscription(t *testing.T) {
	const moved = queue.Millis(1000)
	headers := batch.Headers(nil).Merge(map[string]string{queue.HeaderRedriveSubscription: "s", queue.HeaderRedriveMoved: moved.String()})
	for visible, want := range map[queue.Millis]string{moved: "s", 0: "", moved + 1: ""} {
		if got := segment.TargetSubscription(&record.Ref{Created: moved, Visible: visible, Headers: headers}); got != want {
			t.Errorf("visible at %d: %q, want %q", visible, got, want)
		}
	}
}
