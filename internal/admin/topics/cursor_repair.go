package topics

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file repairs cursors that are beyond the end of their segments. Earlier versions left such cursors when they
// claimed messages that a failover had lost.
//
// The repair is a seek. Editing the cursor instead would not be atomic, because it can have any number of leaves, and
// other processes rely on its offsets never decreasing. A new subscription ID replaces all of that in one transaction.

const (
	// rewindMargin is how long before a cursor's last claim the failover is assumed to have happened at the earliest. No
	// record says where the segment ended then.
	rewindMargin = 5 * time.Minute
	// maxCopiedCursors leaves room in the transaction for the topic, the subscription and the removal of its old cursors.
	maxCopiedCursors = meta.MaxTransactOps - 3
)

// RepairCursors checks whether a subscription is beyond the end of the suspect segment, which takes two reads. If so, it
// moves all such cursors of the subscription back to before the messages that they may have skipped, and stores a report
// for the diagnosis.
//
// Other progress is kept, except in a cursor with leaves, which starts again at its first unfinished message.
//
// Errors are as for Seek.
func (s *Service) RepairCursors(ctx context.Context, m *catalog.Map, sub *record.Subscription, suspect *record.Segment) (record.RepairResult, error) {
	confirmed, err := s.readCursorState(ctx, m, sub, suspect)
	if err != nil || !confirmed.ahead {
		return record.RepairResult{}, err
	}
	// From here on the repair continues even if the head overtakes the cursor, because messages were skipped all the same.
	var rewinds []record.CursorRewind
	err = meta.Retry(ctx, s.ids, sub.Name, maxAttempts, func() error {
		latest, err := s.catalog.Refresh(ctx, m)
		if err != nil {
			return err
		}
		current := latest.Subscriptions[sub.Name]
		if current == nil || current.ID != sub.ID {
			return errConcurrentSeek
		}
		plan, err := s.planRepair(ctx, latest, current, confirmed)
		if err != nil {
			return err
		}
		rewinds = plan.rewinds
		return s.commitRepair(ctx, latest, current, plan)
	})
	if errors.Is(err, errConcurrentSeek) {
		return record.RepairResult{Moved: true}, nil
	}
	if err != nil {
		return record.RepairResult{}, err
	}
	return record.RepairResult{Moved: true, Rewinds: rewinds}, nil
}

// cursorState is a subscription's position in one segment.
type cursorState struct {
	seg *record.Segment
	// cur is the cursor's first record, or what it would be created as.
	cur   *record.Cursor
	end   queue.Offset
	ahead bool
}

// readCursorState reads a cursor and then its head, both from the store. Heads only grow, so in this order no concurrent
// append and claim can make the cursor seem ahead.
func (s *Service) readCursorState(ctx context.Context, m *catalog.Map, sub *record.Subscription, seg *record.Segment) (cursorState, error) {
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.meta, record.CursorKey(sub.ID, seg.ID))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return cursorState{}, err
	}
	head, _, err := meta.Fetch[*record.Head](ctx, s.meta, record.HeadKey(seg.ID))
	if err != nil {
		return cursorState{}, err
	}
	visible := m.VisibleHead(head)
	if cur == nil {
		start := sub.StartOffset(seg, visible)
		cur = &record.Cursor{Subscription: sub.ID, Segment: seg.ID, Committed: start, Next: start}
	}
	return cursorState{seg: seg, cur: cur, end: visible.Next, ahead: max(cur.Next, sub.Cut[seg.ID]) > m.CursorLimit(head)}, nil
}

// repairPlan is the position that a subscription gets with its new ID.
type repairPlan struct {
	rewinds []record.CursorRewind
	// copies are the cursors to create under the new ID, and cut has the entries of Subscription.Cut that change.
	copies []*record.Cursor
	cut    map[queue.SegmentID]queue.Offset
}

// planRepair plans the position in each segment. Messages that are claimed or acknowledged between its reads and the
// commit are delivered again.
func (s *Service) planRepair(ctx context.Context, m *catalog.Map, sub *record.Subscription, confirmed cursorState) (*repairPlan, error) {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, err
	}
	plan := &repairPlan{cut: make(map[queue.SegmentID]queue.Offset)}
	if err := s.planCursor(ctx, plan, m, sub, confirmed); err != nil {
		return nil, err
	}
	for _, seg := range slices.Backward(m.Segments) { // the newest cursors gain the most from being copied
		if seg.ID == confirmed.seg.ID || sub.StartsAfter(seg) {
			continue
		}
		state, err := s.readCursorState(ctx, m, sub, seg)
		if err != nil {
			return nil, err
		}
		if err := s.planCursor(ctx, plan, m, sub, state); err != nil {
			return nil, err
		}
	}
	return plan, nil
}

// planCursor adds one segment to the plan.
func (s *Service) planCursor(ctx context.Context, plan *repairPlan, m *catalog.Map, sub *record.Subscription, state cursorState) error {
	id, cur := state.seg.ID, state.cur
	hasLeaves := cur.Leaves.End != 0
	if state.ahead {
		rewind, err := s.findRewind(ctx, m, sub, state)
		if err != nil {
			return err
		}
		rewind.From = min(rewind.From, cur.Next) // after a purge, only the position may be ahead
		plan.rewinds = append(plan.rewinds, rewind)
		plan.cut[id] = min(sub.Cut[id], rewind.From) // the entry also reopens a segment that the subscription has passed
		cur = cur.Rewound(rewind.From, s.ids)
	}
	if !hasLeaves && len(plan.copies) < maxCopiedCursors {
		plan.copies = append(plan.copies, cur)
		return nil
	}
	// Unfinished messages move only to later records, so this order of reads misses none.
	plan.cut[id] = cur.Committed
	for leaf, err := range meta.Records[*record.Cursor](ctx, state.cur.Leaves.In(s.meta), record.AllLeaves(sub.ID, id)) {
		if err != nil {
			return err
		}
		plan.cut[id] = min(plan.cut[id], leaf.Committed)
	}
	return nil
}

// findRewind finds the first message that a cursor may have skipped. Going back only to the segment's end would lose the
// messages that were appended since the failover. It may return errTornRead.
func (s *Service) findRewind(ctx context.Context, m *catalog.Map, sub *record.Subscription, state cursorState) (record.CursorRewind, error) {
	rewind := record.CursorRewind{CursorAhead: record.CursorAhead{Segment: state.seg.ID, End: state.end, Next: state.cur.Next}}
	heads, err := s.catalog.Heads(ctx, m, []*record.Segment{state.seg})
	if err != nil {
		return rewind, err
	}
	start, movedAt := sub.Cut[state.seg.ID], state.cur.LastClaim
	if start > state.end { // a seek or purge went beyond the end, not a claim
		start, movedAt = 0, sub.Modified
	}
	from := heads[0].Start
	if movedAt != 0 {
		since := min(movedAt, s.clock.Millis()).Add(-rewindMargin)
		switch first, err := s.firstVisible(ctx, heads[0], since); {
		case err == nil:
			from, rewind.Since = first, since
		case !queue.Is(err, queue.KindCorrupt): // a damaged page must not prevent the repair
			return rewind, err
		}
	}
	rewind.From = min(max(from, start), state.end)
	return rewind, nil
}

// commitRepair writes a plan and its report. It returns errConcurrentSeek if the subscription's ID has changed.
func (s *Service) commitRepair(ctx context.Context, m *catalog.Map, old *record.Subscription, plan *repairPlan) error {
	report := record.CursorRepair{CursorRewind: plan.rewinds[0], At: s.clock.Millis(), Segments: len(plan.rewinds)}
	for _, r := range plan.rewinds {
		report.Messages += uint64(r.End - r.From)
	}
	id := s.ids.Subscription()
	ops := []meta.Op{s.removeCursorsOp(m.ID(), old.ID)}
	for _, cur := range plan.copies {
		copied := *cur
		copied.Subscription = id
		ops = append(ops, record.ClaimUpdate{Subscription: id, Segment: cur.Segment, Create: &copied})
	}
	call := subscriptionCall{op: "repair cursor", topic: m.Name, name: old.Name, rewinds: true}
	sub, err := s.changeSubscriptionOf(ctx, m, call, func(sub *record.Subscription) error {
		if sub.ID != old.ID {
			return errConcurrentSeek
		}
		cut := make(map[queue.SegmentID]queue.Offset)
		maps.Copy(cut, sub.Cut)
		maps.Copy(cut, plan.cut)
		sub.ID, sub.Cut, sub.Drained, sub.Kept = id, cut, nil, nil
		sub.Advisory = report.StoreIn(sub.Advisory)
		return nil
	}, ops...)
	if err == nil {
		s.changed(m, sub)
	}
	return err
}
