package trigger

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// cursorGroupServer advances the cursor groups of a topic's segments. Only the loop of its fanOut may use it.
type cursorGroupServer struct {
	service *Service
	topic   *topicView
	views   *logview.Reader
	hosted  *hostedDispatchers

	set *subscriberSet
	// groups has each segment's group as last read or written. An outdated one only makes its next transaction fail.
	groups map[queue.SegmentID]*cursorgroup.Group
	// verified has the segments whose group was found to have exactly the subscribers of a set.
	verified map[queue.SegmentID]*subscriberSet
	// finishedAt has the segments in which nothing is left to do, with their ends at that time.
	finishedAt map[queue.SegmentID]queue.Offset
	// hasWork is set unless serve has found all segments finished.
	hasWork bool
	// turn selects the next segment, so that an interrupted call of serve starves none.
	turn int
	// saving counts the calls of saveSuccesses, which no delivery waits for.
	saving sync.WaitGroup
	// hostedMu guards hosted while batches are delivered concurrently, and transactions is their cursorGroupCommit.transactions.
	hostedMu     sync.Mutex
	transactions *keylock.Mutex[queue.TopicID]
}

func (s *Service) newCursorGroupServer(topic *topicView, hosted *hostedDispatchers) *cursorGroupServer {
	return &cursorGroupServer{
		service: s, topic: topic, views: s.Consume.Views.ForDispatcher(topic.pinned), hosted: hosted, set: &subscriberSet{},
		groups: make(map[queue.SegmentID]*cursorgroup.Group), finishedAt: make(map[queue.SegmentID]queue.Offset),
		verified: make(map[queue.SegmentID]*subscriberSet), transactions: keylock.New[queue.TopicID](),
	}
}

// active reports whether the topic has a subscriber that is not paused.
func (s *cursorGroupServer) active() bool { return len(s.set.byID) > 0 }

// recheck makes serve look at all segments, even those without new messages.
func (s *cursorGroupServer) recheck() {
	clear(s.finishedAt)
	clear(s.verified)
	s.hasWork = true
}

func (s *cursorGroupServer) stale() bool { return !s.topic.fresh(s.service.Clock.Millis()) }

// serve delivers one batch of each segment. heads has those of the open segments. A segment that fails does not stop the others.
// Unless the lease is held, it leaves all but the smallest batches to a later call.
func (s *cursorGroupServer) serve(ctx context.Context, heads map[queue.SegmentID]*record.Head, leased bool) (firstErr error) {
	if !s.hasWork || !s.active() {
		return nil
	}
	s.hasWork = false
	for _, sub := range s.set.inArchive {
		s.hosted.request(ctx, sub)
	}
	segments, width := s.set.m.Segments, s.concurrentSegments()
	for left := len(segments); left > 0; {
		if s.stale() {
			s.hasWork = true
			break
		}
		var visits []*segmentVisit
		for ; left > 0 && len(visits) < width; left-- {
			s.turn++
			seg := segments[s.turn%len(segments)]
			end, finished := s.finishedAt[seg.ID]
			head := heads[seg.ID]
			if len(s.set.reading[seg.ID]) > 0 && (!finished || head != nil && head.Next != end) {
				visits = append(visits, &segmentVisit{segment: seg, head: head})
			}
		}
		firstErr = cmp.Or(firstErr, s.serveSegments(ctx, visits, leased))
	}
	return firstErr
}

// concurrentSegments returns how many segments deliver their batches at once, so that one uses the CPU while the others wait
// for the stores. That would gain nothing if their transactions locked the same heads.
func (s *cursorGroupServer) concurrentSegments() int {
	const heldBytesPerSegment = 8 << 20
	if !s.service.defersAppends() {
		return 1
	}
	return min(max(int(cmp.Or(s.service.MaxHeldBytes, DefaultMaxHeldBytes)/heldBytesPerSegment), 1), parallel.Limit)
}

// segmentVisit is the state of one segment in serveSegments.
type segmentVisit struct {
	segment *record.Segment
	// head is nil at first for a sealed segment.
	head  *record.Head
	group *cursorgroup.Group
	// drained has the subscribers that have finished the segment outside the group.
	drained []*subscriber
	err     error
}

// serveSegments updates the members of some segments' groups, and delivers their next batches concurrently.
func (s *cursorGroupServer) serveSegments(ctx context.Context, visits []*segmentVisit, leased bool) (firstErr error) {
	var behind []*segmentVisit
	for _, v := range visits {
		v.err = s.beginVisit(ctx, v)
		if v.err == nil && isBehind(v.group, v.head) && (leased || lacksOneSmallCommit(v.group, v.head)) {
			behind = append(behind, v)
		}
	}
	parallel.For(len(behind), func(i int) {
		v := behind[i]
		v.group, v.err = s.deliverBatch(ctx, v.head, v.group, len(behind))
	})
	for _, v := range visits {
		if v.err == nil {
			v.err = s.endVisit(ctx, v)
		}
		if v.err != nil {
			delete(s.groups, v.segment.ID)
			s.recheck()
		}
		if !errors.Is(v.err, errInterrupted) {
			firstErr = cmp.Or(firstErr, v.err)
		}
	}
	return firstErr
}

// beginVisit reads the head and the group unless they are known, and updates the members.
func (s *cursorGroupServer) beginVisit(ctx context.Context, v *segmentVisit) (err error) {
	if v.head == nil {
		heads, err := s.service.Catalog.Heads(ctx, s.set.m, []*record.Segment{v.segment})
		if err != nil {
			return err
		}
		v.head = heads[0]
	}
	g := s.groups[v.segment.ID]
	if g == nil {
		if g, err = s.readCursorGroup(ctx, v.segment.ID); err != nil {
			return err
		}
	}
	s.finishedAt[v.segment.ID] = v.head.Next
	v.group, v.drained, err = s.updateMembers(ctx, v.head, g)
	return err
}

// endVisit notes whether the segment has more work, or is drained.
func (s *cursorGroupServer) endVisit(ctx context.Context, v *segmentVisit) error {
	seg, head, g, drained := v.segment, v.head, v.group, v.drained
	s.groups[seg.ID] = g
	switch {
	case isBehind(g, head):
		delete(s.finishedAt, seg.ID)
		s.hasWork = true
	case seg.Sealed != 0 && head.Sealed:
		delete(s.groups, seg.ID)
		for _, sub := range s.set.reading[seg.ID] {
			if g.Has(sub.ID) {
				drained = append(drained, sub)
			}
		}
		return s.recordDrained(ctx, seg, drained)
	}
	return nil
}

// isGroupConflict reports whether a transaction has failed because another process has changed the group.
func isGroupConflict(err error) bool {
	failed, ok := meta.AsConditionFailed(err)
	return ok && record.KindAt(failed.Key) == meta.KindGroupPosition
}

// readCursorGroup reads a segment's group. If it is damaged, the subscribers that do not join it are served all the same.
func (s *cursorGroupServer) readCursorGroup(ctx context.Context, segment queue.SegmentID) (*cursorgroup.Group, error) {
	g, err := s.service.awaitPending(ctx, segment)
	if queue.Is(err, queue.KindCorrupt) {
		for _, sub := range s.set.reading[segment] {
			if !s.set.gainsFromGroup(sub, s.service.Clock.Millis()) {
				s.hosted.request(ctx, sub)
			}
		}
	}
	return g, err
}

func isBehind(g *cursorgroup.Group, head *record.Head) bool {
	return len(g.Members()) > 0 && g.Next() < head.Next
}

// lacksOneSmallCommit reports whether a conflict over the group's next batch would waste little.
func lacksOneSmallCommit(g *cursorgroup.Group, head *record.Head) bool {
	n := len(head.Tail)
	return n > 0 && head.Tail[n-1].Inline && head.Next-g.Next() <= queue.Offset(head.Tail[n-1].Count)
}

// deliverBatch returns the group after its next batch, which is one of concurrent batches that share the limits.
func (s *cursorGroupServer) deliverBatch(ctx context.Context, head *record.Head, g *cursorgroup.Group, concurrent int) (*cursorgroup.Group, error) {
	if s.stale() {
		return nil, errInterrupted
	}
	started := s.service.Clock()
	batch, err := readBatch(ctx, s.views, s.set.m, head, g, concurrent)
	if err != nil {
		return nil, err
	}
	if s.topic.outdated() {
		return nil, errInterrupted
	}
	var unsaved []*subscriber
	commit := &cursorGroupCommit{
		service: s.service, set: s.set, batch: batch, group: g, interrupted: s.stale, transactions: s.transactions,
		maxBytes: cmp.Or(s.service.MaxHeldBytes, DefaultMaxHeldBytes) / copiesPerBody / int64(concurrent),
	}
	commit.onLeft = func(sub *subscriber) {
		sub.shared.successSavedAt.Store(0) // its dispatcher may store a failure
		s.hostedMu.Lock()
		defer s.hostedMu.Unlock()
		s.hosted.takeOver(ctx, sub, queue.MessageID{Segment: head.Segment, Offset: batch.Lo})
	}
	commit.onDelivered = func(sub *subscriber, messages int) {
		s.service.Consume.Finished(sub.Subscription, messages, 0)
		if s.service.OnCall != nil {
			s.service.OnCall(Call{Topic: s.set.m.Name, Subscription: sub.Name, Messages: messages, Duration: s.service.Clock().Sub(started)})
		}
		if now := queue.MillisOf(started); sub.needsSuccessSaved(now) {
			sub.shared.successSavedAt.Store(int64(now))
			unsaved = append(unsaved, sub)
		}
	}
	err = commit.run(ctx)
	if len(unsaved) > 0 {
		s.saving.Go(func() { s.service.saveSuccesses(ctx, unsaved, queue.MillisOf(started)) })
	}
	return commit.group, err
}
