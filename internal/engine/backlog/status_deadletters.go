package backlog

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/engine/logview"
	"github.com/spillway-mq/spillway/internal/engine/move"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// deadLetterPages limits the pages that RecentDeadLetters reads. The segments share them, but each gets at least one.
	deadLetterPages = 32
	// deadLetterSubscriptions limits the subscriptions of the dead-letter topic whose cursors it reads.
	deadLetterSubscriptions = 4
)

// DeadLetter is a message that a subscription has moved to its dead-letter topic.
type DeadLetter struct {
	// ID is the message's ID in the dead-letter topic.
	ID      queue.MessageID
	MovedAt queue.Millis
	Reason  string
	// Finished is set if the dead-letter topic has subscriptions, and they have finished the message, as a redrive does.
	Finished bool
}

// RecentDeadLetters returns the messages that sub, a subscription of source, has moved to the topic dead after a given time.
// It examines the newest refs first, and partial is set if it did not get back to that time. If the topic has no messages
// that new, the cost is one or two reads per segment.
func (s *Service) RecentDeadLetters(
	ctx context.Context, source *topics.Map, sub *record.Subscription, dead *topics.Map, after queue.Millis,
) (letters []DeadLetter, partial bool, _ error) {
	segments := slices.DeleteFunc(slices.Clone(dead.Segments), func(seg *record.Segment) bool { return seg.Sealed != 0 && seg.Sealed <= after })
	scans, errs := make([]deadLetterScan, len(segments)), make([]error, len(segments))
	parallel.For(len(segments), func(i int) {
		scans[i] = deadLetterScan{source: source, subscription: sub.Name, after: after}
		errs[i] = scans[i].run(ctx, s.Views.NewView(dead, segments[i], s.Clock.Millis()), max(1, deadLetterPages/len(segments)))
	})
	for _, scan := range scans {
		letters = append(letters, scan.found...)
		partial = partial || scan.partial
	}
	if err := cmp.Or(errs...); err != nil || len(letters) == 0 {
		return nil, partial, err
	}
	return letters, partial, s.markFinished(ctx, dead, letters)
}

// deadLetterScan reads one segment of a dead-letter topic backwards. Each dead letter has its own ref, with its headers.
type deadLetterScan struct {
	source       *topics.Map
	subscription string
	after        queue.Millis

	found   []DeadLetter
	partial bool
}

func (sc *deadLetterScan) run(ctx context.Context, v *logview.View, maxPages int) error {
	if err := v.LoadHead(ctx); err != nil {
		return err
	}
	pages := readLimit{limit: int64(maxPages)}
	for end := v.Head.Next; end > v.Start; {
		if _, loaded := v.LoadedRefAt(end - 1); !loaded && end <= v.Head.TailFirst && !pages.take() {
			sc.partial = true
			return nil
		}
		loc, ok, err := v.ReadableRefAt(ctx, end-1)
		if err != nil || !ok || loc.Ref.VisibleAt() <= sc.after {
			return err
		}
		end = loc.Offset
		headers := batch.Headers(loc.Ref.Headers)
		if reason, _ := headers.Get(move.HeaderReason); reason != move.ReasonOperator && sc.isFromSource(headers) {
			sc.found = append(sc.found, DeadLetter{ID: queue.MessageID{Segment: v.ID, Offset: end}, MovedAt: loc.Ref.VisibleAt(), Reason: reason})
		}
	}
	return nil
}

func (sc *deadLetterScan) isFromSource(headers batch.Headers) bool {
	if name, _ := headers.Get(move.HeaderSubscription); name != sc.subscription {
		return false
	}
	if name, _ := headers.Get(move.HeaderSourceTopic); name == sc.source.Name {
		return true
	}
	// After a rename, the segment identifies the topic, unless forks share it.
	id, _ := headers.Get(move.HeaderSourceID)
	segment, _, _ := strings.Cut(id, "-")
	return sc.source.Topic.Depth == 0 && len(sc.source.Topic.Forks) == 0 && sc.source.Segment(queue.SegmentID(segment)) != nil
}

// markFinished sets DeadLetter.Finished.
func (s *Service) markFinished(ctx context.Context, dead *topics.Map, letters []DeadLetter) error {
	names := slices.Sorted(maps.Keys(dead.Subscriptions))
	unfinished := make(map[queue.SegmentID][]unfinishedRange)
	for _, name := range names[:min(len(names), deadLetterSubscriptions)] {
		e, err := s.count(ctx, dead, dead.Subscriptions[name], backlogReads)
		if err != nil {
			return err
		}
		for _, c := range e.segments {
			unfinished[c.seg.ID] = append(unfinished[c.seg.ID], c.ranges...)
		}
	}
	for i := range letters {
		id := letters[i].ID
		covers := func(r unfinishedRange) bool { return r.Lo <= id.Offset && id.Offset < r.Hi }
		letters[i].Finished = len(names) > 0 && !slices.ContainsFunc(unfinished[id.Segment], covers)
	}
	return nil
}
