package segment_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// latePages finds nothing by its first queries: what a transaction put shows a moment after what it trimmed.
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

// TestPageShowsLate reads the messages that were just rolled while their page cannot be found yet.
func TestPageShowsLate(t *testing.T) {
	w := newWorld(t)
	for i := range queue.RollRefs {
		if _, err := w.clean.Append(t.Context(), w.commit(byte(i), 1)); err != nil {
			t.Fatal(err)
		}
	}
	for late, want := range map[int]int{0: queue.RollRefs, 2: queue.RollRefs, 100: 0} {
		left := late
		log := w.log(latePages{w.meta, &left}, w.blob)
		head, err := log.Head(t.Context(), segID)
		if err != nil || len(head.Tail) != 0 {
			t.Fatalf("the head is %+v, %v", head, err)
		}
		found := 0
		for _, err := range log.Refs(t.Context(), head, 0) {
			if err == nil {
				found++
			} else if want != 0 || !queue.Is(err, queue.KindCorrupt) {
				t.Errorf("%d queries too early: %v", late, err)
			}
		}
		if found != want {
			t.Errorf("%d queries too early: %d refs, want %d", late, found, want)
		}
	}
}
