package compact

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// dropBelowCut raises a segment's start to its cut, and then deletes the refs below it. A crash in between leaves pages
// below the start, which the next pass finds.
func (rp *retentionPass) dropBelowCut(ctx context.Context, sc *segmentCut) error {
	return rp.withLease(ctx, sc.ID, func(commit commitFunc) error {
		if sc.cut > sc.head.Start || sc.bytesBelowStart > sc.head.Dropped {
			if err := rp.markTime(ctx, commit, sc); err != nil {
				return err
			}
			if err := rp.truncate(ctx, commit, sc); err != nil {
				return err
			}
		}
		if rp.severalSegments && sc.pagesRead >= maxPages {
			rp.backlogs = append(rp.backlogs, sc.head)
			return nil
		}
		return rp.freeBelowStart(ctx, commit, sc.head)
	})
}

// freeBacklogs deletes the pages that dropBelowCut has left. The pages of one segment must be deleted in order, so only
// concurrent segments let the deletions scale with a topic's sends.
func (rp *retentionPass) freeBacklogs(ctx context.Context) error {
	passes := make([]retentionPass, len(rp.backlogs))
	err := parallel.TryAtMost(maxConcurrency, len(passes), func(i int) error {
		own, head := &passes[i], rp.backlogs[i]
		*own = retentionPass{Service: rp.Service, topic: rp.topic, now: rp.now, turnEnd: rp.turnEnd}
		if i >= maxConcurrency {
			if err := own.checkYield(ctx); err != nil {
				return own.leaveBacklog(err)
			}
		}
		return own.withLease(ctx, head.Segment, func(commit commitFunc) error { return own.freeBelowStart(ctx, commit, head) })
	})
	for i := range passes {
		rp.report.add(passes[i].report)
		rp.requestPass(passes[i].nextPass)
		rp.busy = rp.busy || passes[i].busy
		rp.hasBacklog = rp.hasBacklog || passes[i].hasBacklog
	}
	return err
}

// withLease calls work with a commitFunc that commits under the segment's lease. The first commit acquires the lease.
// If another process holds it, or a record has changed since it was read, the pass is marked to be repeated soon. If work
// runs out of time, the rest is a backlog.
func (rp *retentionPass) withLease(ctx context.Context, id queue.SegmentID, work func(commitFunc) error) error {
	var held *lease.Held
	err := work(func(ctx context.Context, ops []meta.Op) (err error) {
		if held == nil {
			if held, err = rp.lockSegment(ctx, id); err != nil {
				return err
			}
		}
		return held.Commit(ctx, held.Value(), ops...)
	})
	err = rp.leaveBacklog(err)
	if held != nil {
		err = cmp.Or(err, ignoreFenced(held.Release(ctx)))
	}
	if _, failed := meta.AsConditionFailed(err); failed || queue.Is(err, queue.KindFenced) || queue.Is(err, queue.KindConflict) {
		rp.busy, err = true, nil
	}
	return err
}

// truncate raises a segment's start, and counts the dropped messages in the same transaction.
func (rp *retentionPass) truncate(ctx context.Context, commit commitFunc, sc *segmentCut) error {
	// Bytes that an interrupted cleaner has already counted are counted again, hence the cap.
	cut := record.Truncate{Segment: sc.ID, Start: sc.cut, Dropped: min(sc.bytesBelowStart+sc.cutBytes, sc.head.Bytes)}
	guards, err := rp.truncationGuards(ctx, sc)
	if err != nil {
		return err
	}
	rp.touch(ctx, sc.Topic)
	write := func(ctx context.Context, ops []meta.Op) error {
		return commit(ctx, slices.Concat([]meta.Op{cut}, ops, guards))
	}
	if rp.hasLimits() {
		err = rp.commitCounted(ctx, []*segmentCut{sc}, write)
	} else {
		err = write(ctx, nil)
	}
	if err == nil {
		head := *sc.head
		head.Start, head.Dropped = cut.Start, cut.Dropped
		sc.head = &head
		for _, op := range guards {
			if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindSegment {
				sc.version = put.Version
			}
		}
	}
	return err
}

// commitCounted calls commit with the ops that count the messages dropped from the segments.
func (rp *retentionPass) commitCounted(ctx context.Context, segments []*segmentCut, commit commitFunc) error {
	unread, err := rp.countUnread(ctx, segments)
	if err != nil {
		return err
	}
	// Claims count the aged-out messages that they skip in the same record. A consumer that lags by the whole retention
	// age does so constantly, and must not prevent the compactor from dropping anything.
	for attempt := 1; ; attempt++ {
		err = rp.commitCounts(ctx, segments, unread, commit)
		failed, ok := meta.AsConditionFailed(err)
		if !ok || failed.Key != rp.retained.Key() || attempt == maxCountAttempts {
			return err
		}
		before := rp.retained.Unread
		if !rp.adoptUnread(ctx) {
			return err
		}
		if slices.ContainsFunc(rp.subs, func(sub *record.Subscription) bool {
			return unread[sub.Name] > 0 && rp.retained.Unread[sub.Name] != before[sub.Name] // a claim may have counted the same messages
		}) {
			if unread, err = rp.countUnread(ctx, segments); err != nil {
				return err
			}
		}
	}
}

// maxCountAttempts bounds the attempts of a drop while claims change the topic's counts.
const maxCountAttempts = 20

// adoptUnread reads the topic's counts again and adopts what claims have added. It reports false if the read failed or
// another pass has changed the record.
func (rp *retentionPass) adoptUnread(ctx context.Context) bool {
	stored, version, err := meta.Fetch[*record.Retained](ctx, rp.Meta, rp.retained.Key())
	if err != nil || stored.Due != rp.previousDue || !maps.Equal(stored.Dropped, rp.retained.Dropped) ||
		!reflect.DeepEqual(stored.Move, rp.retained.Move) {
		return false
	}
	rp.retained.Unread, rp.retainedUnchanged = stored.Unread, meta.At(version)
	rp.retained.Advisory = stored.Advisory
	return true
}

// commitCounts makes one attempt for commitCounted. unread is the number of messages that each subscription loses.
func (rp *retentionPass) commitCounts(ctx context.Context, segments []*segmentCut, unread map[string]uint64, commit commitFunc) error {
	retained, added, lost := rp.retained, record.Retained{}, uint64(0)
	retained.Unread = make(map[string]uint64)
	for _, sub := range rp.subs { // this omits the counts of deleted subscriptions
		if n := rp.retained.Unread[sub.Name] + unread[sub.Name]; n > 0 {
			retained.Unread[sub.Name] = n
		}
		lost += unread[sub.Name]
	}
	for _, sc := range segments {
		for reason, n := range sc.dropped {
			retained, added = retained.With(reason, n, rp.now), added.With(reason, n, 0)
		}
	}
	put := meta.Put{Record: &retained, If: rp.retainedUnchanged, Version: meta.NewVersion(rp.IDs)}
	if err := commit(ctx, []meta.Op{put}); err != nil {
		return err
	}
	rp.retained, rp.retainedUnchanged = retained, meta.At(put.Version)
	for reason := range added.Dropped {
		rp.dropped[reason] = true
	}
	if rp.OnDrop != nil {
		rp.OnDrop(added.Dropped, lost)
	}
	return nil
}

// truncationGuards returns the ops that must commit with a truncation. For an archived segment they update the
// archive's totals. The descriptor of a sealed segment gets a new version, so that a concurrent archiver has to add up
// what is left. The topic must not have gained a fork or a subscription since it was read, unless the messages have
// expired.
func (rp *retentionPass) truncationGuards(ctx context.Context, sc *segmentCut) (ops []meta.Op, err error) {
	switch {
	case sc.archived:
		sum, version, err := meta.Fetch[*record.Archive](ctx, rp.Meta, record.ArchiveKey(rp.topic.ID))
		if err != nil {
			return nil, err
		}
		totals := *sum
		totals.Subtract(uint64(sc.cut-sc.head.Start), sc.cutBytes)
		ops = append(ops, meta.Put{Record: &totals, If: meta.At(version), Version: meta.NewVersion(rp.IDs)})
	case sc.Sealed != 0:
		ops = append(ops, meta.Put{Record: sc.Segment, If: meta.At(sc.version), Version: meta.NewVersion(rp.IDs)})
	}
	if rp.hasLimits() {
		ops = append(ops, meta.Check{Key: rp.topic.Key(), If: meta.At(rp.version), Kind: meta.KindTopic})
	}
	return ops, nil
}

// unfinished returns the ranges of messages that a subscription has not finished in a segment, in no particular order.
// One of them may extend to the end of the segment. The cursor is read before its leaves, so a range that moves to a
// leaf in the meantime is found twice and never missed.
func (s *Service) unfinished(
	ctx context.Context, sub *record.Subscription, seg *record.Segment, head *record.Head,
) ([]record.OffsetRange, error) {
	if sub.StartsAfter(seg) {
		return nil, nil
	}
	cur, err := s.readCursor(ctx, sub, seg, head)
	for i, r := range cur.unfinished { // a purge leaves the cursor behind until the next claim
		cur.unfinished[i].Lo = min(max(r.Lo, sub.Cut[seg.ID]), r.Hi)
	}
	if sub.Kept.MayBeIn(seg.ID) { // a job that a seek has passed keeps running
		return append(cur.unfinished, cur.running...), err
	}
	return cur.unfinished, err
}

// cursorState is what the records of a cursor hold. Its ranges are in no particular order, and may overlap or be empty.
type cursorState struct {
	// claimed is the part of unfinished that is in claims, and running is the part in unexpired claims. next is the first offset that no claim has passed.
	unfinished, claimed, running []record.OffsetRange
	next                         queue.Offset
	hasLeaves                    bool
}

func (c *cursorState) addClaims(cur *record.Cursor, now queue.Millis) {
	c.running = append(c.running, cursors.InLiveClaims(cur, now)...)
	for id := range cur.Claims {
		c.claimed = append(c.claimed, cursors.HeldBy(cur, id)...)
	}
}

func (s *Service) readCursor(ctx context.Context, sub *record.Subscription, seg *record.Segment, head *record.Head) (cursorState, error) {
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, record.CursorKey(sub.ID, seg.ID))
	if queue.Is(err, queue.KindNotFound) {
		return cursorState{unfinished: []record.OffsetRange{{Lo: sub.StartOffset(seg, head), Hi: head.Next}}}, nil
	}
	if err != nil {
		return cursorState{}, err
	}
	c := cursorState{next: cur.Next, hasLeaves: cur.Leaves.End != 0}
	next := cur.Committed
	for _, done := range cur.Done {
		c.unfinished = append(c.unfinished, record.OffsetRange{Lo: next, Hi: done.Lo})
		next = done.Hi
	}
	c.unfinished = append(c.unfinished, record.OffsetRange{Lo: next, Hi: max(next, head.Next)})
	c.addClaims(cur, s.Clock.Millis())
	if !c.hasLeaves {
		return c, nil
	}
	for leaf, err := range meta.Records[*record.Cursor](ctx, cur.Leaves.In(s.Meta), record.AllLeaves(sub.ID, seg.ID)) {
		if err != nil {
			return cursorState{}, err
		}
		c.unfinished = append(c.unfinished, cursors.UnfinishedIn(leaf)...)
		c.addClaims(leaf, s.Clock.Millis())
	}
	return c, nil
}

// committed returns the offset below which a subscription has finished everything in a segment.
func (s *Service) committed(ctx context.Context, sub *record.Subscription, seg *record.Segment, head *record.Head) (queue.Offset, error) {
	ranges, err := s.unfinished(ctx, sub, seg, head)
	first := head.Next
	for _, r := range ranges {
		if r.Lo < r.Hi {
			first = min(first, r.Lo)
		}
	}
	return first, err
}

// consumedOffset returns the offset below which all subscriptions and reader groups have finished everything in a segment. It
// returns the segment's start if there is no subscription. A seek after that changes the topic's version, which every drop checks.
func (rp *retentionPass) consumedOffset(ctx context.Context, sc *segmentCut) (queue.Offset, error) {
	if len(rp.subs) == 0 && !rp.topic.NeedsNoSubscription() {
		return sc.head.Start, nil
	}
	first := sc.head.Next
	for _, sub := range rp.subs {
		at, err := rp.committed(ctx, sub, sc.Segment, sc.head)
		if err != nil {
			return 0, err
		}
		first = min(first, at)
		if first <= sc.cut {
			return first, nil // nothing can be dropped, and the other cursors would take many reads
		}
	}
	read, err := rp.readByGroups(ctx, sc)
	return min(first, read), err
}

// countUnread counts the unfinished messages that each subscription loses, by subscription name.
func (rp *retentionPass) countUnread(ctx context.Context, segments []*segmentCut) (map[string]uint64, error) {
	out := make(map[string]uint64)
	for _, sc := range segments {
		if err := rp.addUnread(ctx, sc, out); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// addUnread adds to out what each subscription loses in one segment.
func (rp *retentionPass) addUnread(ctx context.Context, sc *segmentCut, out map[string]uint64) error {
	lost := record.JoinRanges(sc.lost)
	if len(lost) == 0 {
		return nil
	}
	for _, sub := range rp.subs {
		ranges, err := rp.unfinished(ctx, sub, sc.Segment, sc.head)
		if err != nil {
			return err
		}
		n, err := logview.CountMatching(ctx, rp.Log, sc.head, sub.Filter.Headers, rangeset.Intersect(record.JoinRanges(ranges), lost))
		if err != nil {
			return err
		}
		if n > 0 {
			out[sub.Name] += n
		}
	}
	return nil
}

// emptySegmentTTL is how long an empty archived segment is kept, so that a reader that stopped in it can find its
// successors.
const emptySegmentTTL = 7 * 24 * time.Hour

func (sc *segmentCut) empty() bool { return sc.head.Sealed && sc.head.Start == sc.head.Next }

// markEmptyDrained marks empty sealed segments as drained in every subscription. A subscription that nobody reads would
// never do so itself, and would prevent the segments from being archived.
func (rp *retentionPass) markEmptyDrained(ctx context.Context, all []*segmentCut) error {
	if !slices.ContainsFunc(all, func(sc *segmentCut) bool { return !sc.archived && sc.empty() }) {
		return nil
	}
	exists := make(map[queue.SegmentID]bool)
	for _, sc := range all {
		exists[sc.ID] = true
	}
	for i, sub := range rp.subs {
		done := make(map[queue.SegmentID]bool)
		for _, id := range sub.Drained {
			done[id] = true
		}
		next := *sub
		for _, sc := range all { // predecessors come first
			waits := slices.ContainsFunc(sc.Predecessors, func(id queue.SegmentID) bool { return exists[id] && !done[id] })
			done[sc.ID] = done[sc.ID] || sub.StartsAfter(sc.Segment)
			if done[sc.ID] || waits || !sc.empty() {
				continue
			}
			done[sc.ID] = true
			if !sc.archived {
				next.Drained = append(slices.Clip(next.Drained), sc.ID)
			}
		}
		if len(next.Drained) == len(sub.Drained) || len(next.Drained) > record.MaxDrained {
			continue
		}
		put := meta.Put{Record: &next, If: meta.At(rp.subVersions[sub.Name]), Version: meta.NewVersion(rp.IDs)}
		if _, err := rp.Meta.Apply(ctx, put); err != nil {
			if err := ignoreConditionFailed(err); err != nil {
				return err
			}
			continue
		}
		rp.subs[i], rp.subVersions[sub.Name] = &next, put.Version
	}
	return nil
}

// removable reports whether a segment is archived and empty, and no fork inherits it.
func (rp *retentionPass) removable(sc *segmentCut) bool {
	return sc.archived && sc.empty() && sc.pagesRead == 0 && len(sc.head.Tail) == 0 && !rp.forks.inheritEpoch(sc.Epoch) &&
		rp.topic.State != record.TopicDeleting
}

// cursorOwners returns the IDs of all subscriptions that may have cursors. That includes IDs that are being removed,
// because a removal finds cursors only in segments that still exist.
func (rp *retentionPass) cursorOwners(ctx context.Context) ([]queue.SubscriptionID, error) {
	if rp.retired == nil {
		rp.retired = []queue.SubscriptionID{}
		for r, err := range meta.Records[*record.Removal](ctx, rp.Meta, meta.Range{PK: record.WorkPK(0)}) {
			if err != nil {
				return nil, err
			}
			if r.Topic == rp.topic.ID && r.Subscription != "" {
				rp.retired = append(rp.retired, r.Subscription)
			}
		}
	}
	ids := slices.Clone(rp.retired)
	for _, sub := range rp.subs {
		ids = append(ids, sub.ID)
	}
	return ids, nil
}

// removeSegment deletes an empty archived segment with its cursors, cancel marks, cursor group, head and lease.
func (rp *retentionPass) removeSegment(ctx context.Context, sc *segmentCut) error {
	sum, version, err := meta.Fetch[*record.Archive](ctx, rp.Meta, record.ArchiveKey(rp.topic.ID))
	if err != nil {
		return err
	}
	d := &deleteBatch{Service: rp.Service, commit: rp.transact}
	owners, err := rp.cursorOwners(ctx)
	if err != nil {
		return err
	}
	for _, sub := range owners {
		if err := d.deleteCursor(ctx, sub, sc.ID); err != nil {
			return err
		}
	}
	if err := rp.deleteCancelMarks(ctx, d, sc.ID, queue.MaxOffset); err != nil {
		return err
	}
	totals := *sum
	totals.Segments -= min(totals.Segments, 1)
	totals.Removed += uint64(sc.head.Next)
	_, err = rp.Meta.Transact(ctx, []meta.Op{
		meta.Delete{
			Key: meta.Key{PK: record.ArchivePK(rp.topic.ID), SK: record.ArchiveSK(sc.Epoch, sc.ID)},
			If:  meta.At(sc.version), Kind: meta.KindArchivedSegment,
		},
		meta.Delete{Key: record.GroupPositionKey(sc.ID), Kind: meta.KindGroupPosition},
		meta.Delete{Key: record.GroupMembersKey(sc.ID), Kind: meta.KindGroupMembers},
		meta.Delete{Key: record.HeadKey(sc.ID), Kind: meta.KindHead},
		meta.Delete{Key: record.LeaseKey(LeaseName(sc.ID)), Kind: meta.KindLease},
		meta.Put{Record: &totals, If: meta.At(version), Version: meta.NewVersion(rp.IDs)},
	})
	rp.blocksRemoval[sc.ID] = err != nil
	return ignoreConditionFailed(err)
}
