package trigger

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The interval between two polls of the heads grows with the time since the last message, from minPollInterval to
	// maxPollInterval, which is about the time it takes to wake a dispatcher. At least pollIntervalPerHead for each
	// head keeps the cost of the reads near the cost of the dispatcher's running time.
	minPollInterval     = 30 * time.Millisecond
	maxPollInterval     = 250 * time.Millisecond
	pollIntervalPerHead = 10 * time.Millisecond
	// markWriters bounds the concurrent writes of awake marks.
	markWriters = 16
	// maxMarkDuration is less than the horizon, beyond which commits ignore a mark.
	maxMarkDuration = time.Minute
)

// headWatcher polls the heads of a topic's open segments for commits, and writes the awake marks that keep those commits
// from sending events. Only one loop may use it.
type headWatcher struct {
	store meta.Store
	read  headReader
	clock queue.Clock
	// markID is "" for a watcher that writes no marks.
	markID string
	// linger is how long after a commit another one is worth waiting for.
	linger time.Duration

	// bySegment has the heads as of polledAt, and marked the segments that may have the mark.
	bySegment map[queue.SegmentID]*record.Head
	marked    map[queue.SegmentID]bool
	// lastCommit is when a poll last found a commit.
	polledAt, lastCommit queue.Millis
}

// headReader returns the heads of a topic's open segments. The caller must not modify them.
type headReader func(context.Context, *catalog.Map) ([]*record.Head, error)

func (s *Service) newHeadWatcher(markID string, linger time.Duration) *headWatcher {
	read := func(ctx context.Context, m *catalog.Map) ([]*record.Head, error) {
		return s.Catalog.Heads(ctx, m, m.Open)
	}
	return &headWatcher{store: s.Meta, read: read, clock: s.Clock, markID: markID, linger: linger, marked: make(map[queue.SegmentID]bool)}
}

// headChanges is what a poll has found since the previous one.
type headChanges struct {
	// committed counts the new messages, except in segments that are new or newly sealed.
	committed int
	// newSegment is set if a head was read for the first time. sealed is set if a head has been sealed or reopened, so
	// that the topic must be loaded again.
	newSegment, sealed bool
	// unmarked has the segments with new commits whose awake mark is missing or expires soon.
	unmarked []queue.SegmentID
}

// poll reads the heads of m's open segments.
func (w *headWatcher) poll(ctx context.Context, m *catalog.Map) (changes headChanges, _ error) {
	w.polledAt = w.clock.Millis()
	heads, err := w.read(ctx, m)
	if err != nil {
		return changes, err
	}
	before := w.bySegment
	w.bySegment = make(map[queue.SegmentID]*record.Head, len(heads))
	for _, h := range heads {
		w.bySegment[h.Segment] = h
		until, marked := h.AwakeUntil[w.markID]
		if marked {
			w.marked[h.Segment] = true
		}
		switch old := before[h.Segment]; {
		case old == nil:
			changes.newSegment = true
		case old.Sealed != h.Sealed:
			changes.sealed = true
		case h.Next > old.Next:
			changes.committed += int(h.Next - old.Next)
			w.lastCommit = w.polledAt
			if !unexpired(until, w.polledAt.Add(leaseDuration/2)) {
				changes.unmarked = append(changes.unmarked, h.Segment)
			}
		}
	}
	return changes, nil
}

// nextPoll returns when a loop that waits for commits should poll again.
func (w *headWatcher) nextPoll(m *catalog.Map) queue.Millis {
	interval := min(max(w.polledAt.Sub(w.lastCommit)/3, minPollInterval), maxPollInterval)
	return w.polledAt.Add(min(max(interval, time.Duration(len(m.Open))*pollIntervalPerHead), recheckInterval))
}

// expire makes a poll due.
func (w *headWatcher) expire() { w.polledAt = 0 }

// expectCommits makes the watcher poll and linger as if it had just found a commit.
func (w *headWatcher) expectCommits() { w.lastCommit = w.clock.Millis() }

// lingerUntil returns the time until which to wait for another commit.
func (w *headWatcher) lingerUntil() queue.Millis { return w.lastCommit.Add(w.linger) }

// markAll marks all heads of the last poll.
func (w *headWatcher) markAll(ctx context.Context, until queue.Millis) error {
	return w.mark(ctx, slices.Sorted(maps.Keys(w.bySegment)), until)
}

// markBusy marks the heads that have had a recent commit, unless their mark lasts for half of the time anyway.
func (w *headWatcher) markBusy(ctx context.Context, until queue.Millis) error {
	quiet := func(id queue.SegmentID) bool {
		h := w.bySegment[id]
		return w.polledAt.Sub(h.LastAppend) > leaseDuration || unexpired(h.AwakeUntil[w.markID], w.polledAt.Add(until.Sub(w.polledAt)/2))
	}
	return w.mark(ctx, slices.DeleteFunc(slices.Sorted(maps.Keys(w.bySegment)), quiet), until)
}

// unmark removes the marks that the watcher has written or seen.
func (w *headWatcher) unmark(ctx context.Context) error {
	return w.mark(ctx, slices.Sorted(maps.Keys(w.marked)), 0)
}

// mark writes the awake mark into the heads of the segments. An until of 0 removes the mark.
func (w *headWatcher) mark(ctx context.Context, segments []queue.SegmentID, until queue.Millis) error {
	if w.markID == "" {
		return nil
	}
	var ops []record.MarkAwake
	for _, id := range segments {
		ops = append(ops, record.MarkAwake{Segment: id, Trigger: w.markID, Until: until})
		w.marked[id] = true
		if until == 0 {
			delete(w.marked, id)
		}
		if h := w.bySegment[id]; h != nil {
			// Prune the marks of triggers that were deleted during a cooldown, or whose dispatcher died.
			for _, other := range slices.Sorted(maps.Keys(h.AwakeUntil)) {
				if other != w.markID && h.AwakeUntil[other].Add(forgetAfter) < w.polledAt {
					ops = append(ops, record.MarkAwake{Segment: id, Trigger: other})
				}
			}
		}
	}
	return parallel.TryAtMost(markWriters, len(ops), func(i int) error {
		if _, err := w.store.Apply(ctx, ops[i]); !meta.IsConditionFailed(err, meta.ReasonAbsent) {
			return err
		}
		return nil
	})
}
