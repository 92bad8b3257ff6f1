package topics

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file moves the live claims of a subscription to the cursors of its pending seek. A transaction takes claims from the old records
// and adds them to the new ones, so each is in exactly one cursor whenever its consumer settles it.

const (
	// maxHandedRecords limits the old records of one transaction, which also needs room for new leaves.
	maxHandedRecords = 32
	// maxKeptBytes limits the live claims of a segment if the subscription tracks keys, because those stay in one record. Claims that
	// begin during the seek may take up to maxKeptRecordBytes.
	maxKeptBytes       = meta.MaxRecordBytes / 2
	maxKeptRecordBytes = meta.MaxRecordBytes * 7 / 8
)

// CheckClaimsFit is a SeekCheck that every seek makes. It fails with CodeJobsRunning if a subscription that tracks keys has more live
// claims in a segment than a seek can keep.
func (s *Service) CheckClaimsFit(ctx context.Context, m *catalog.Map, moved *record.Subscription) error {
	sub, now := m.Subscriptions[moved.Name], s.clock.Millis()
	if !sub.TracksKeys() || onlyAppends(sub) {
		return nil
	}
	_, segs, err := unpassedSegments(ctx, m, sub)
	if err != nil {
		return err
	}
	return forEach(ctx, maxConcurrency, segs, func(ctx context.Context, _ int, seg *record.Segment) error {
		records, err := s.recordsWithClaims(ctx, sub.ID, seg.ID, now)
		if err != nil {
			return err
		}
		var claims []record.Claim
		for _, cur := range records {
			_, live := cur.HandOver(now)
			claims = append(claims, live...)
		}
		kept, err := cursors.WithKeptClaims(moved, &record.Cursor{}, 0, claims, now)
		if err != nil || kept.EstimatedSize() <= maxKeptBytes {
			return err
		}
		return &queue.Error{
			Op: seekOp, Subject: sub.Name, Kind: queue.KindConflict, Code: queue.CodeJobsRunning,
			Message: "a segment has too many live claims for a seek to keep; pause the subscription, and seek when some of them have ended",
		}
	})
}

// unpassedSegments returns the segments in which a subscription may have claims, and the view that has them.
func unpassedSegments(ctx context.Context, m *catalog.Map, sub *record.Subscription) (*catalog.Map, []*record.Segment, error) {
	view, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, nil, err
	}
	return view, slices.DeleteFunc(slices.Clone(view.Segments), func(seg *record.Segment) bool {
		// A segment that a purge has emptied counts as drained even while its jobs run.
		return sub.StartsAfter(seg) || slices.Contains(sub.Drained, seg.ID) && !sub.JobQueue
	}), nil
}

// recordsWithClaims returns the records of a cursor that have claims which expire after a time: the leaves in their order, and then the
// first record. It leaves out damaged ones, because a seek is the way to replace those.
func (s *Service) recordsWithClaims(ctx context.Context, sub queue.SubscriptionID, seg queue.SegmentID, after queue.Millis) (records []*record.Cursor, _ error) {
	first, _, err := meta.Fetch[*record.Cursor](ctx, s.meta, record.CursorKey(sub, seg))
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if first.Leaves.End != 0 {
		q := record.AllLeaves(sub, seg)
		q.IncludeDamaged = true
		for leaf, err := range meta.Records[*record.Cursor](ctx, first.Leaves.In(s.meta), q) {
			if err != nil {
				return nil, err
			}
			if cursors.CountLive(leaf, after) > 0 {
				records = append(records, leaf)
			}
		}
	}
	if cursors.CountLive(first, after) > 0 {
		records = append(records, first)
	}
	return records, nil
}

// keptClaims describes the claims in the cursors of a pending seek.
type keptClaims struct {
	record.KeptClaims
	// skippedSegments has the ends of the segments with claims that the seek passes. The subscription's Cut has to name them.
	skippedSegments map[queue.SegmentID]queue.Offset
	// beforePosition counts the claimed messages that the seek passes.
	beforePosition uint64
}

// keepClaims moves all live claims of a subscription with a pending seek. The result includes those that other calls have moved. It fails
// with a condition or meta.ErrStale after a concurrent change.
func (s *Service) keepClaims(ctx context.Context, m *catalog.Map, sub *record.Subscription) (*keptClaims, error) {
	if err := s.checkComplete(ctx, m); err != nil {
		return nil, err
	}
	stored, version, err := meta.Fetch[*record.Subscription](ctx, s.meta, sub.Key())
	if queue.Is(err, queue.KindNotFound) || err == nil && !sameSeek(stored.Seek, sub.Seek) {
		return nil, meta.ErrStale
	}
	if err != nil {
		return nil, err
	}
	view, segs, err := unpassedSegments(ctx, m, sub)
	if err != nil {
		return nil, err
	}
	heads, err := s.catalog.Heads(ctx, view, segs)
	if err != nil {
		return nil, err
	}
	moved := movedBy(sub, sub.Seek)
	kept := &keptClaims{skippedSegments: make(map[queue.SegmentID]queue.Offset)}
	for i, seg := range segs { // one at a time, because the transactions all check the subscription
		mover := &claimMover{
			s: s, from: sub, to: moved, segment: seg.ID, start: moved.StartOffset(seg, heads[i]), end: heads[i].Next,
			stillPending: meta.Check{Key: sub.Key(), If: meta.At(version), Kind: meta.KindSubscription},
		}
		claims, err := mover.moveAll(ctx)
		if err != nil {
			return nil, err
		}
		if len(claims) == 0 {
			continue
		}
		var jobs []record.OffsetRange
		for _, claim := range claims {
			kept.Latest = max(kept.Latest, claim.FirstDelivered)
			for _, p := range claim.Parts {
				jobs = append(jobs, p.OffsetRange)
			}
		}
		jobs = rangeset.Union(jobs)
		kept.Segments = append(kept.Segments, seg.ID)
		kept.beforePosition += uint64(rangeset.Len(rangeset.Intersect(jobs, []record.OffsetRange{{Hi: mover.start}})))
		if moved.StartsAfter(seg) {
			kept.skippedSegments[seg.ID] = mover.start
		}
		if err := mover.keepProgress(ctx, jobs); err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// claimMover moves the claims of one segment.
type claimMover struct {
	s        *Service
	from, to *record.Subscription
	segment  queue.SegmentID
	// start is the position of the seek, and end that of the segment.
	start, end queue.Offset
	// stillPending keeps a late transaction from overwriting a cursor that is in use.
	stillPending meta.Check
}

// moveAll returns the claims that the new cursor has once the old one has no live ones left.
func (c *claimMover) moveAll(ctx context.Context) (claims []record.Claim, _ error) {
	began := c.from.Seek.Began
	for range maxAttempts {
		old, err := c.s.recordsWithClaims(ctx, c.from.ID, c.segment, began)
		if err != nil {
			return nil, err
		}
		if len(old) == 0 {
			records, err := c.s.recordsWithClaims(ctx, c.to.ID, c.segment, began)
			for _, cur := range records {
				_, live := cur.HandOver(began)
				claims = append(claims, live...)
			}
			return claims, err
		}
		for records := range slices.Chunk(old, maxHandedRecords) {
			if err := c.move(ctx, records); err != nil {
				return nil, err
			}
		}
	}
	return nil, meta.ErrStale
}

// move moves the live claims of some old records. Their consumers keep settling them, so each attempt reads them again.
func (c *claimMover) move(ctx context.Context, found []*record.Cursor) error {
	for range maxAttempts {
		items, err := meta.GetEach(ctx, c.s.meta, found, (*record.Cursor).Key)
		if err != nil {
			return err
		}
		var old []*record.Cursor
		for i, item := range items {
			switch cur, exists := item.Record.(*record.Cursor); {
			case !exists:
			case cursors.MayHaveSplit(found[i], cur):
				return meta.ErrStale
			case cursors.CountLive(cur, c.from.Seek.Began) > 0:
				old = append(old, cur)
			}
		}
		if len(old) == 0 {
			return nil
		}
		ops, err := c.plan(ctx, old)
		if err != nil {
			return err
		}
		_, err = c.s.meta.Transact(ctx, ops)
		failed, conflict := meta.AsConditionFailed(err)
		if !queue.Is(err, queue.KindOutcomeUnknown) && (!conflict || ops[failed.Index].Target() == c.stillPending.Key) {
			return err
		}
	}
	return meta.ErrStale
}

// plan returns the transaction of move.
func (c *claimMover) plan(ctx context.Context, old []*record.Cursor) (ops []meta.Op, _ error) {
	began := c.from.Seek.Began
	first, version, err := meta.Fetch[*record.Cursor](ctx, c.s.meta, record.CursorKey(c.to.ID, c.segment))
	unchanged := meta.AtOrAbsent(version)
	if queue.Is(err, queue.KindCorrupt) { // a seek that could not finish would stop the subscription
		unchanged = meta.Any()
	}
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		first, err = &record.Cursor{Subscription: c.to.ID, Segment: c.segment}, nil
	}
	if err != nil {
		return nil, err
	}
	var claims []record.Claim
	for _, cur := range old {
		update, live := cur.HandOver(began)
		ops = append(ops, update)
		for _, claim := range live {
			// A failover has lost the messages beyond the end.
			claims = append(claims, claim.WithParts(slices.DeleteFunc(claim.Parts, func(p record.Part) bool { return p.Hi > c.end })))
		}
	}
	ops = append(ops, c.stillPending)
	if first, err = cursors.WithKeptClaims(c.to, first, c.start, claims, began); err != nil {
		return nil, err
	}
	first, leaves, err := cursors.SplitKeptClaims(c.to, first)
	if err != nil {
		return nil, err
	}
	if first.Next == 0 || first.EstimatedSize() > maxKeptRecordBytes { // failing would stop the subscription
		return ops, nil
	}
	ops = append(ops, meta.Put{Record: first, If: unchanged, Version: meta.NewVersion(c.s.ids)})
	for _, leaf := range leaves {
		due := record.NewLeafDue(leaf, leaf.Due(c.to))
		ops = append(ops, meta.Put{Record: leaf, Version: meta.NewVersion(c.s.ids)}, meta.Put{Record: due, Version: meta.NewVersion(c.s.ids)})
	}
	return ops, nil
}

// keepProgress makes the progress of running jobs valid for the new ID. Other jobs start anew after a seek.
func (c *claimMover) keepProgress(ctx context.Context, jobs []record.OffsetRange) error {
	if !c.from.JobQueue {
		return nil
	}
	var ids []queue.MessageID
	for _, r := range jobs {
		for off := r.Lo; off < r.Hi; off++ {
			ids = append(ids, queue.MessageID{Segment: c.segment, Offset: off})
		}
	}
	items, err := meta.GetEach(ctx, c.s.meta, ids, func(id queue.MessageID) meta.Key { return record.JobProgressKey(c.from, id) })
	if queue.Is(err, queue.KindCorrupt) { // damaged progress is ignored everywhere
		return nil
	}
	if err != nil {
		return err
	}
	return forEach(ctx, maxConcurrency, items, func(ctx context.Context, _ int, item meta.Item) error {
		progress, ok := item.Record.(*record.JobProgress)
		if !ok || progress.Round != c.from.ID {
			return nil
		}
		kept := *progress
		kept.Round = c.to.ID
		err := meta.Commit(ctx, c.s.meta, meta.Put{Record: &kept, If: meta.At(item.Version), Version: meta.NewVersion(c.s.ids)})
		if queue.Is(err, queue.KindFull) { // the acks that would free space wait for the seek
			return nil
		}
		return err
	})
}
