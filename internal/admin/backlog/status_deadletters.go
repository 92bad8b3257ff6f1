package backlog

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// deadLetterReads limits the queries for pages that RecentDeadLetters makes. The segments share them, but each gets at
	// least one.
	deadLetterReads = 32
	// shareReads is the same for CountDeadLetters.
	shareReads = 64
	// A query is meant to return refsPerRead refs. That is one page, unless stack traces make the refs large.
	refsPerRead     = 32
	maxPagesPerRead = 4
	// deadLetterSubscriptions limits the subscriptions of the dead-letter topic whose cursors it reads.
	deadLetterSubscriptions = 4
)

// DeadLetter is a message that a subscription has moved to its dead-letter topic, or a batch of an SNS subscriber's dead letters.
type DeadLetter struct {
	// ID is the message's ID in the dead-letter topic.
	ID      queue.MessageID
	MovedAt queue.Millis
	Reason  string
	// SourceTopic is the name that its topic had.
	SourceTopic string
	// Finished is set if the message has expired, or if the dead-letter topic has subscriptions and they have finished
	// it, as a redrive does.
	Finished bool

	// end is the offset after the message or batch.
	end queue.Offset
	// source is the ID that the message had in its source topic, or zero.
	source queue.MessageID
}

// RecentDeadLetters returns the messages that sub, a subscription of source, has moved to the topic dead after a given time.
// It examines the newest refs first, and partial is set if it did not get back to that time. If the topic has no messages
// that new, the cost is one or two reads per segment.
func (s *Service) RecentDeadLetters(
	ctx context.Context, source *catalog.Map, sub *record.Subscription, dead *catalog.Map, after queue.Millis,
) (letters []DeadLetter, partial bool, _ error) {
	segments := slices.DeleteFunc(slices.Clone(dead.Segments), func(seg *record.Segment) bool { return seg.Sealed != 0 && seg.Sealed <= after })
	scans, err := parallel.Map(segments, func(seg *record.Segment) (scan deadLetterScan, err error) {
		scan = deadLetterScan{log: s.Views.Log, source: source, subscription: sub.Name, after: after}
		v := s.Views.NewView(dead, seg, s.Clock.Millis())
		scan.partial, err = WalkRefsBackwards(ctx, scan.log, v, max(1, deadLetterReads/len(segments)), scan.collect)
		return scan, err
	})
	for _, scan := range scans {
		letters = append(letters, scan.found...)
		partial = partial || scan.partial
	}
	if err != nil || len(letters) == 0 {
		return nil, partial, err
	}
	return letters, partial, s.markFinished(ctx, dead, letters)
}

// deadLetterScan reads one segment of a dead-letter topic backwards. Each DeadLetter has its own ref, with its headers.
type deadLetterScan struct {
	log          *segment.Log
	source       *catalog.Map
	subscription string
	after        queue.Millis

	found   []DeadLetter
	partial bool
}

// WalkRefsBackwards passes a segment's refs to visit, the newest page first, until it returns false or the segment's start is
// reached. partial is set if the walk ended for another reason, such as maxReads.
func WalkRefsBackwards(
	ctx context.Context, log *segment.Log, v *logview.View, maxReads int, visit func(*logview.View, []segment.Located) bool,
) (partial bool, _ error) {
	if err := v.LoadHead(ctx); err != nil {
		return false, err
	}
	refs, end, pages := segment.TailOf(v.Head), min(v.Head.TailFirst, v.Head.Next), 1
	for reads := 0; visit(v, refs) && end > v.Start; reads++ {
		if reads == maxReads {
			return true, nil
		}
		var err error
		refs, err = log.RefsBefore(ctx, v.ID, v.Start, end, pages)
		if err != nil && !logview.IsUnreadable(err) {
			return false, err
		}
		if len(refs) == 0 { // the page is damaged, or retention has just deleted it
			return true, nil
		}
		end = refs[0].Offset
		pages = min(maxPagesPerRead, max(1, pages*refsPerRead/len(refs)))
	}
	return false, nil
}

// collect adds the source's dead letters among refs, newest first, and reports whether earlier refs may have more.
func (sc *deadLetterScan) collect(v *logview.View, refs []segment.Located) bool {
	for _, loc := range slices.Backward(refs) {
		if loc.End() <= v.Start || loc.Ref.VisibleAt() <= sc.after {
			return false
		}
		headers := batch.Headers(loc.Ref.Headers)
		reason, _ := headers.Get(queue.HeaderDeadReason)
		if loc.Offset < v.Head.Next && reason != move.ReasonOperator && sc.isFromSource(headers) {
			sourceID, _ := headers.Get(queue.HeaderDeadSourceID)
			source, _ := queue.ParseMessageID(sourceID)
			topic, _ := headers.Get(queue.HeaderDeadSourceTopic)
			sc.found = append(sc.found, DeadLetter{
				ID: queue.MessageID{Segment: v.ID, Offset: loc.Offset}, MovedAt: loc.Ref.VisibleAt(), Reason: reason, SourceTopic: topic,
				Finished: v.Unavailable(loc.Ref, v.Now), end: loc.End(), source: source,
			})
		}
	}
	return true
}

func (sc *deadLetterScan) isFromSource(headers batch.Headers) bool {
	if name, _ := headers.Get(queue.HeaderDeadSubscription); name != sc.subscription {
		return false
	}
	if move.FailedInSNS(headers) {
		id, _ := headers.Get(move.HeaderSNSTopic)
		return queue.TopicID(id) == sc.source.ID()
	}
	if name, _ := headers.Get(queue.HeaderDeadSourceTopic); name == sc.source.Name {
		return true
	}
	// After a rename, the segment identifies the topic, unless forks share it.
	id, _ := headers.Get(queue.HeaderDeadSourceID)
	segmentID, _, _ := strings.Cut(id, "-")
	return sc.source.Topic.Depth == 0 && len(sc.source.Topic.Forks) == 0 && sc.source.Segment(queue.SegmentID(segmentID)) != nil
}

// markFinished sets DeadLetter.Finished.
func (s *Service) markFinished(ctx context.Context, dead *catalog.Map, letters []DeadLetter) error {
	unfinished, err := s.unfinishedDeadLetters(ctx, dead)
	for i := range letters {
		id := letters[i].ID
		covers := func(r record.OffsetRange) bool { return max(r.Lo, id.Offset) < min(r.Hi, letters[i].end) }
		letters[i].Finished = letters[i].Finished || !slices.ContainsFunc(unfinished[id.Segment], covers)
	}
	return err
}

// unfinishedDeadLetters returns the offsets that a subscription of a dead-letter topic has not finished, or all if it has none.
func (s *Service) unfinishedDeadLetters(ctx context.Context, dead *catalog.Map) (map[queue.SegmentID][]record.OffsetRange, error) {
	names := slices.Sorted(maps.Keys(dead.Subscriptions))
	unfinished := make(map[queue.SegmentID][]record.OffsetRange)
	if len(names) == 0 {
		for _, seg := range dead.Segments {
			unfinished[seg.ID] = []record.OffsetRange{{Hi: queue.MaxOffset}}
		}
	}
	for _, name := range names[:min(len(names), deadLetterSubscriptions)] {
		e, err := s.count(ctx, dead, dead.Subscriptions[name], backlogReads)
		if err != nil {
			return nil, err
		}
		for _, c := range e.segments {
			unfinished[c.seg.ID] = rangeset.Union(append(unfinished[c.seg.ID], c.unfinishedOffsets()...))
		}
	}
	return unfinished, nil
}

// DeadLetterShare counts the unfinished messages of a dead-letter topic that come from one subscription, and those from elsewhere.
// Partial is set if there are older ones, which were not examined.
type DeadLetterShare struct {
	Own, Others uint64
	Partial     bool
}

// CountDeadLetters returns the share of a subscription of source in the topic dead. It reads refs, but no bodies.
func (s *Service) CountDeadLetters(ctx context.Context, source *catalog.Map, subscription string, dead *catalog.Map) (sum DeadLetterShare, _ error) {
	unfinished, err := s.unfinishedDeadLetters(ctx, dead)
	if err != nil {
		return sum, err
	}
	scan := deadLetterScan{source: source, subscription: subscription}
	segments := slices.DeleteFunc(slices.Clone(dead.Segments), func(seg *record.Segment) bool { return len(unfinished[seg.ID]) == 0 })
	shares, err := parallel.Map(segments, func(seg *record.Segment) (share DeadLetterShare, err error) {
		visit := func(v *logview.View, refs []segment.Located) bool {
			return scan.addShare(&share, v, refs, unfinished[seg.ID])
		}
		share.Partial, err = WalkRefsBackwards(ctx, s.Views.Log, s.Views.NewView(dead, seg, s.Clock.Millis()), max(1, shareReads/len(segments)), visit)
		return share, err
	})
	for _, share := range shares {
		sum = DeadLetterShare{sum.Own + share.Own, sum.Others + share.Others, sum.Partial || share.Partial}
	}
	return sum, err
}

// addShare counts the unfinished messages of refs, and reports whether earlier refs may have more.
func (sc *deadLetterScan) addShare(share *DeadLetterShare, v *logview.View, refs []segment.Located, unfinished []record.OffsetRange) bool {
	for _, loc := range refs {
		stored := record.OffsetRange{Lo: max(loc.Offset, v.Start), Hi: min(loc.End(), v.Head.Next)}
		if stored.Lo >= stored.Hi || v.Unavailable(loc.Ref, v.Now) {
			continue
		}
		n := uint64(rangeset.Len(rangeset.Intersect(unfinished, []record.OffsetRange{stored})))
		if sc.isFromSource(loc.Ref.Headers) {
			share.Own += n
		} else {
			share.Others += n
		}
	}
	return len(refs) == 0 || refs[0].Offset > unfinished[0].Lo
}
