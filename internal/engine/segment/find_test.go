package segment_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestFoundFarBack: a try that comes again finds what the first one appended, or that it appended nothing, however
// much the segment took since, and at the price of a few reads.
func TestFoundFarBack(t *testing.T) {
	const before, after = 100 * queue.RollRefs, 1000 * queue.RollRefs
	for _, appended := range []bool{true, false} {
		w := newWorld(t)
		// other appends refs of which none is the one looked for, a thousand a second.
		other := func(n int) {
			for i := range n {
				if i%1000 == 0 {
					w.now = w.now.Add(time.Second)
				}
				c := w.commit(byte(i), 1)
				c.Refs[0].ID[1] = 1
				if _, err := w.clean.Append(t.Context(), c); err != nil {
					t.Fatal(err)
				}
			}
		}
		other(before)
		w.now = w.now.Add(time.Second)
		first := w.commit(200, 3)
		if appended {
			if _, err := w.clean.Append(t.Context(), first); err != nil {
				t.Fatal(err)
			}
		}
		other(after)

		m := meter.New()
		log := w.log(m.Meta(w.meta), w.blob)
		again := first
		again.Retry, again.Deadline = true, queue.MillisOf(w.now).Add(queue.CommitTimeout)
		done, err := log.Append(t.Context(), again)
		if err != nil {
			t.Fatal(err)
		}
		want := queue.Offset(before)
		if !appended {
			want += after
		}
		if done.Offset != want || done.Count != 3 || done.Repeated != appended {
			t.Errorf("appended before: %v; the second try gives %+v, want offset %d", appended, done, want)
		}
		// Halving finds the way to the first page that may hold it; from there on a hundred come at once.
		if n := m.Snapshot().Ops("query"); n > 35 {
			t.Errorf("appended before: %v; it took %d queries", appended, n)
		}
	}
}

// TestSince gives each ref that a commit of a time may have appended, and little before it.
func TestSince(t *testing.T) {
	w := newWorld(t)
	const commits, each = 40 * queue.RollRefs, 100
	begin := w.now
	for i := range commits {
		if i%each == 0 {
			w.now = w.now.Add(time.Second)
		}
		if _, err := w.clean.Append(t.Context(), w.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	head, err := w.clean.Head(t.Context(), segID)
	if err != nil {
		t.Fatal(err)
	}
	for second := range commits/each + 3 {
		at := queue.MillisOf(begin.Add(time.Duration(second) * time.Second))
		first, next := head.Next, queue.Offset(0) // as for none
		for loc, err := range w.clean.Since(t.Context(), head, at) {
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
	for loc, err := range w.clean.Since(t.Context(), &record.Head{Segment: segID}, 1) {
		t.Errorf("an empty segment has %v (%v)", loc, err)
	}
}
