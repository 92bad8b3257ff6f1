package sim

import (
	"context"
	"maps"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ruleSeek says that a seek keeps every live claim that a client has received, and delivers the other messages from its position on.
const ruleSeek = "seek"

// mayBeDropped is mayBeGone for a subscription, which may be nil. Its cursors have messages before its position if a seek has kept claims.
func (m *model) mayBeDropped(sub *record.Subscription, log *segmentLog, off queue.Offset, now queue.Millis) bool {
	return m.mayBeGone(log, off, now) || sub != nil && off < sub.Cut[log.id]
}

// finishSeeks completes the seeks that faults have interrupted, so that the drain knows the IDs of its subscriptions.
func (w *world) finishSeeks() {
	for stored, err := range meta.ScanAll(w.background(), w.rawMeta) {
		if err != nil {
			return // the checks of the drain report it
		}
		sub, ok := stored.Record.(*record.Subscription)
		if !ok || sub.Seek == nil {
			continue
		}
		err = w.runOp("finish-seek "+sub.Name, func(ctx context.Context, s *system.System) error {
			m, err := s.Catalog.OpenForJob(ctx, "", sub.Topic)
			if err == nil {
				_, err = s.Topics.FinishSeek(ctx, m, sub)
			}
			return err
		}, nil)
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			w.violation(ruleSeek, "the seek of %s cannot be finished: %v", sub.Name, err)
		}
	}
}

// pendingSeekOf returns the subscription whose claims a request moves, or nil. Such a request checks that record, and changes cursors.
func (t *txn) pendingSeekOf(all []change) *record.Subscription {
	for i := range all {
		if sub, ok := all[i].after.(*record.Subscription); ok && sub.Seek != nil && len(t.cursors) > 0 {
			return sub
		}
	}
	return nil
}

// checkHandOver takes the place of checkCursors for a request that moves claims.
func (t *txn) checkHandOver(sub *record.Subscription) {
	oldBefore, oldAfter := make(map[queue.Offset]offsetState), make(map[queue.Offset]offsetState)
	var seg queue.SegmentID
	for _, c := range t.cursors {
		after, _ := c.after.(*record.Cursor)
		if err := after.Check(); err != nil {
			t.violation("records", "%v", err)
		}
		seg = after.Segment
		if before, ok := c.before.(*record.Cursor); ok && after.Subscription == sub.ID {
			maps.Copy(oldBefore, offsetStates(before))
			maps.Copy(oldAfter, offsetStates(after))
		}
	}
	key := record.CursorKey(sub.Seek.ID, seg)
	next, kept := t.m.unfinished(key)
	for _, off := range sortedKeys(oldBefore) {
		was, is := oldBefore[off], kept[off]
		if was.claim == nil || oldAfter[off].claim != nil {
			continue
		}
		if is.claim == nil || is.claim.ID != was.claim.ID || is.claim.Attempt != was.claim.Attempt || is.expires != was.expires {
			t.violation(ruleSeek, "%s-%d has left claim %s, which the new cursor does not have", seg, off, was.claim.ID)
		}
		origin := t.m.claims[was.claim.ID]
		origin.cursor = key
		t.m.claims[was.claim.ID] = origin
		t.m.w.count("claims kept by a seek")
	}
	log, moved := t.m.logs[seg], record.Subscription{Cut: sub.Seek.Cut, Behind: sub.Seek.Behind}
	start := moved.StartOffset(t.m.segments[seg], &record.Head{Next: queue.Offset(len(log.msgs))})
	for off := range next {
		switch state, waits := kept[off]; {
		case state.claim != nil:
		case waits && (off < start || state.retry.Attempts > 0), !waits && off >= start && !t.m.mayBeGone(log, off, t.now):
			t.violation(ruleSeek, "%s-%d is on the wrong side of the position %d", seg, off, start)
		}
	}
}

// checkSeekStep checks the end of a seek. At its beginning it notes the expired claims, which an extension may revive too late.
func (t *txn) checkSeekStep(c *change) {
	before, _ := c.before.(*record.Subscription)
	after, _ := c.after.(*record.Subscription)
	begins, ends := before != nil && before.Seek == nil && after.Seek != nil, before != nil && before.Seek != nil && before.Seek.ID == after.ID
	if !begins && !ends {
		return
	}
	for _, seg := range t.m.order {
		_, left := t.m.unfinished(record.CursorKey(before.ID, seg))
		for _, off := range sortedKeys(left) {
			if left[off].claim == nil {
				continue
			}
			msg := claimedMessage{left[off].claim.ID, off}
			if fate, known := t.m.w.fates[msg]; begins && left[off].expires <= after.Seek.Began {
				t.m.expiredAtSeek[msg] = true
			} else if ends && known && fate == fateDelivered {
				t.m.checkNotForgotten(before, msg, left[off])
			}
		}
	}
}

// checkDeliveryKept checks that a delivery's claim is not in the cursor that a seek has replaced.
func (m *model) checkDeliveryKept(msg claimedMessage) {
	cursor := m.claims[msg.claim].cursor
	if old := m.subs[subOf(cursor)]; old != nil && old.Seek != nil && m.subs[old.Seek.ID] != nil {
		if _, left := m.unfinished(cursor); left[msg.offset].claim != nil && left[msg.offset].claim.ID == msg.claim {
			m.checkNotForgotten(old, msg, left[msg.offset])
		}
	}
}

// checkNotForgotten takes a delivered message that a finished seek has left in the old cursor.
func (m *model) checkNotForgotten(old *record.Subscription, msg claimedMessage, state offsetState) {
	if state.expires > old.Seek.Began.Add(tolerance) && !m.expiredAtSeek[msg] && !m.w.skipsCacheWaits {
		m.w.violation(ruleSeek, "the seek of %s has forgotten offset %d of the live claim %s", old.Name, msg.offset, msg.claim)
	}
}
