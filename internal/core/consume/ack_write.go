package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file has the loop that writes acks, releases and extensions. It alone handles their conflicts, unknown outcomes and backoff,
// and reports contention. A new kind of outcome is a planFunc, a Supplier or both, and needs no loop of its own.

// maxSharedConflicts is how many conflicts of a shared update leave its claims to separate updates.
const maxSharedConflicts = 3

// planFunc returns the update of a set's claim for the messages in held. It may leave some out.
type planFunc func(ctx context.Context, u *recordUpdate, rs *receiptSet, held []record.OffsetRange) (record.AckUpdate, error)

// recordUpdate is the work of one request on one cursor record. It is either shared, and planned from a read of the record
// (ack_shared.go), or that of a lone claim, which needs no read.
type recordUpdate struct {
	sets []*receiptSet
	// lone has the offsets that a lone claim is assumed to hold. It is nil in a shared update.
	lone []record.OffsetRange
	// cur is the latest known state of the record, if any. startsChain is set if it is known to be the first leaf of its chain.
	cur         *record.Cursor
	startsChain bool
	// view reads dead letters.
	view *logview.View

	// last is the latest attempt, and conflicts counts those whose condition has failed.
	last      settleAttempt
	conflicts int
	// unconfirmed are the updates whose responses were lost.
	unconfirmed []plannedUpdate
	// Settled is the result so far. If it has neither After nor Err, nothing has been written.
	cursors.Settled
}

// settleAttempt is one write of a recordUpdate.
type settleAttempt struct {
	cursors.Settlement
	planned []plannedUpdate
	// A planFunc adds the deadLetters that its update moves, and sets exact if the update must fail after any change of the claim.
	deadLetters []move.Message
	exact       bool
	// records are those of the attempt's Transaction, if it has one. refused is set if a supplier has failed.
	records []meta.Key
	refused bool
	// removed and deadLettered are the attempt's share of those of the Transaction.
	removed, deadLettered int
}

// plannedUpdate is a set's part of an attempt.
type plannedUpdate struct {
	record.AckUpdate
	set *receiptSet
}

// write applies an action to distinct records of one cursor, and leaves the result in each update. It overwrites the slice.
//
// Repeating an update whose response was lost is safe: acks and extensions are idempotent, a second release finds nothing to
// release, and an update with further writes fails its condition.
func (s *Service) write(ctx context.Context, a action, pending []*recordUpdate) {
	retry, suppliers, maxRecords := cursors.NewRetry(), a.suppliers(pending[0].sets[0].sub), s.maxRecords(pending[0].sets[0].sub)
	for len(pending) > 0 {
		planned := pending[:0]
		for _, u := range pending {
			if u.plan(ctx, a, len(suppliers) > 0) {
				planned = append(planned, u)
			}
		}
		if len(suppliers) > 0 {
			for _, together := range divideUpdates(planned, maxRecords) {
				supply(ctx, suppliers, together)
			}
		}
		s.writeOnce(ctx, planned)
		s.rereadAfterConflicts(ctx, planned)

		pending = planned[:0]
		for _, u := range planned {
			if n := len(u.last.records); n > 1 && u.After == nil && queue.Is(u.Err, queue.KindTooLarge) {
				maxRecords, u.Err, pending = min(maxRecords, (n+1)/2), nil, append(pending, u)
				continue
			}
			if u.last.refused {
				continue
			}
			again := u.accept(ctx, a)
			// A shared update stands for many claims, and so does not wait for its retries to fail.
			if a.effect == finishes && (u.shared() || !again || retry.IsLast()) {
				s.reportContention(ctx, u.sets[0].m, u.sets[0].sub, 0, u.Err)
			}
			if again {
				pending = append(pending, u)
			}
		}
		// A conflict has shown the current record, so only an error needs a backoff.
		if slices.ContainsFunc(pending, func(u *recordUpdate) bool { return u.Err != nil }) && !retry.Next(ctx) {
			return
		}
	}
}

// writeAlone is write for some offsets of one claim, in the set's record. It returns the record as it was before, or nil if there was
// none. It also returns that record with an error, if the update has taken effect but the index of the leaves does not show it.
// unknown reports that before may already show the effect of an earlier attempt.
func (rs *receiptSet) writeAlone(ctx context.Context, a action, offsets []record.OffsetRange) (before *record.Cursor, unknown bool, _ error) {
	u := &recordUpdate{sets: []*receiptSet{rs}, lone: offsets, cur: rs.leaf}
	rs.s.write(ctx, a, []*recordUpdate{u})
	rs.indexed = u.After != nil && u.Err == nil
	if u.After == nil && u.Err == nil { // the claim holds none of the offsets
		return u.cur, u.unknown(), nil
	}
	return u.Before, u.unknown(), queue.Unsure(u.Err, u.unknown())
}

// writeUpdate is writeAlone for a release or an extension that is planned already.
func (rs *receiptSet) writeUpdate(ctx context.Context, update record.AckUpdate) (before *record.Cursor, unknown bool, _ error) {
	plan := func(context.Context, *recordUpdate, *receiptSet, []record.OffsetRange) (record.AckUpdate, error) {
		return update, nil
	}
	return rs.writeAlone(ctx, action{plan: plan}, rs.ranges)
}

func (u *recordUpdate) shared() bool { return u.lone == nil }

// unknown reports whether an attempt may have taken effect without a response.
func (u *recordUpdate) unknown() bool { return len(u.unconfirmed) > 0 }

// plan prepares the next attempt, and reports whether there is one. guard is as for combine.
func (u *recordUpdate) plan(ctx context.Context, a action, guard bool) bool {
	u.last = settleAttempt{Settlement: cursors.Settlement{Read: u.cur, StartsChain: u.startsChain}}
	at := &u.last
	for _, rs := range u.sets {
		held := u.lone
		if u.shared() {
			held = rangeset.Intersect(cursors.HeldBy(u.cur, rs.claim), rs.ranges)
		}
		if len(held) == 0 {
			continue
		}
		// Only the plan of a shared update can fail. Its claim is then settled alone, which reports the error.
		if update, err := a.plan(ctx, u, rs, held); err == nil && len(update.Done)+len(update.Release)+len(update.Extend) > 0 {
			at.planned = append(at.planned, plannedUpdate{update, rs})
		}
	}
	if len(at.planned) == 0 {
		return false
	}

	rs := u.sets[0]
	var err error
	if at.Update, err = u.combine(guard); err != nil {
		return false
	}
	if u.shared() && u.cur.Chain().Number() != ratelimit.Total {
		at.EmptyUntil = rs.s.Rates.EmptyUntil(rs.sub, u.cur.Chain().Number(), rs.s.Clock.Millis())
	}
	if len(at.deadLetters) > 0 {
		at.Commit = rs.s.Mover.DeadLetterCommit(ctx, rs.moveSource(u.cur, u.view), at.deadLetters)
	}
	return true
}

// combine returns one op for the planned updates. If guard is set, it fails unless the claims hold all of its messages.
func (u *recordUpdate) combine(guard bool) (meta.Op, error) {
	planned := u.last.planned
	if len(planned) == 1 && !u.last.exact {
		update := planned[0].AckUpdate
		if u.cur != nil {
			update.Leaf = u.cur.Leaf
		}
		update.All = update.All || guard
		return update, nil
	}
	updates := make([]record.AckUpdate, len(planned))
	for i := range planned {
		updates[i] = planned[i].AckUpdate
		updates[i].Leaf = u.cur.Leaf
	}
	return cursors.CombineUpdates(u.cur, updates)
}

// offsets returns the messages that the update changes.
func (p *plannedUpdate) offsets() []record.OffsetRange {
	offsets := slices.Concat(p.Done, p.Extend)
	for i := range p.Release {
		offsets = append(offsets, p.Release[i].OffsetRange)
	}
	return rangeset.Union(offsets)
}

// writeOnce makes the planned attempts that no supplier has refused.
func (s *Service) writeOnce(ctx context.Context, updates []*recordUpdate) {
	updates = slices.DeleteFunc(slices.Clone(updates), func(u *recordUpdate) bool { return u.last.refused })
	switch len(updates) {
	case 0:
	case 1:
		u := updates[0]
		u.Settled = s.Cursors.Settle(ctx, u.sets[0].sub, u.last.Settlement)
	default:
		settlements := make([]cursors.Settlement, len(updates))
		for i, u := range updates {
			settlements[i] = u.last.Settlement
		}
		for i, settled := range s.Cursors.SettleAll(ctx, updates[0].sets[0].sub, settlements) {
			updates[i].Settled = settled
		}
	}
}

// rereadAfterConflicts reads the records whose Transaction has failed because of another. The store names only the first failed
// condition, but after a lost response all of them fail. If the read fails too, the conditions still guard the next attempt.
func (s *Service) rereadAfterConflicts(ctx context.Context, updates []*recordUpdate) {
	updates = slices.DeleteFunc(slices.Clone(updates), func(u *recordUpdate) bool { return !u.failedWithAnother() })
	items, _ := meta.GetEach(ctx, s.Meta, updates, func(u *recordUpdate) meta.Key { return u.last.Update.Target() })
	for i, item := range items {
		updates[i].cur, _ = item.Record.(*record.Cursor)
	}
}

// failedWithAnother reports whether the attempt has failed on the condition of another cursor record of its Transaction.
func (u *recordUpdate) failedWithAnother() bool {
	failed, ok := meta.AsConditionFailed(u.Err)
	return ok && u.After == nil && failed.Key != u.last.Update.Target() && slices.Contains(u.last.records, failed.Key)
}

// accept evaluates the result of an attempt, and reports whether the record needs another.
func (u *recordUpdate) accept(ctx context.Context, a action) (again bool) {
	rs, at := u.sets[0], &u.last
	if u.After != nil {
		if a.effect == finishes && !a.alreadyRecorded {
			acked := 0
			for i := range at.planned {
				acked += rangeset.CountOverlap(u.Before.Claims[at.planned[i].Claim].Parts, at.planned[i].Done)
			}
			rs.s.Finished(rs.sub, acked-at.removed-at.deadLettered, at.deadLettered)
		}
		return false
	}
	if cur, conflict := u.findConflict(ctx); conflict {
		return u.acceptConflict(cur)
	}

	unknown := queue.Is(u.Err, queue.KindOutcomeUnknown)
	if unknown {
		u.unconfirmed = append(u.unconfirmed, at.planned...)
	}
	switch {
	case !queue.Retryable(u.Err), queue.Is(u.Err, queue.KindCanceled):
		return false
	case at.HasCommit(): // it has made its own retries, and a move of dead letters also those after a lost response
		return unknown && len(at.deadLetters) == 0
	case at.Joint != nil && rs.s.TuneForDynamoDB:
		// The driver has retried a throttled transaction, and each further attempt locks records and uses up write units that
		// other acks need.
		return !queue.Is(u.Err, queue.KindThrottled)
	}
	return true
}

// findConflict returns the current record if the attempt has failed because of a change to it, or to another of its Transaction.
func (u *recordUpdate) findConflict(ctx context.Context) (_ *record.Cursor, conflict bool) {
	rs, key := u.sets[0], u.last.Update.Target()
	if u.failedWithAnother() {
		return u.cur, true
	}
	// A Commit may have conditions on other records.
	if failed, ok := meta.AsConditionFailed(u.Err); ok && (!u.last.HasCommit() || failed.Key == key) {
		return cursors.Current(failed), true
	}
	if !u.last.HasCommit() || u.shared() || queue.Is(u.Err, queue.KindOutcomeUnknown) {
		return nil, false
	}
	// A Commit can fail before the store has checked the update, for example because its topic has been sealed. The read lets a
	// repeated ack succeed even so.
	barrier := rs.s.Meta.Barrier()
	cur, err := rs.s.Cursors.Read(ctx, key)
	return cur, err == nil && len(rangeset.Subtract(u.lone, cursors.HeldBy(cur, rs.claim))) > 0 && barrier.Wait(ctx) == nil
}

// acceptConflict continues from the current record, and reports whether to make another attempt.
func (u *recordUpdate) acceptConflict(cur *record.Cursor) (again bool) {
	u.cur, u.Err = cur, nil
	u.conflicts++
	if u.shared() {
		return u.conflicts < maxSharedConflicts
	}
	rs := u.sets[0]
	held := rangeset.Intersect(u.lone, cursors.HeldBy(cur, rs.claim))
	if len(held) == 0 {
		return false
	}
	if u.conflicts > cursors.MaxAttempts {
		u.Err = rs.errContended()
		return false
	}
	u.lone = held
	return true
}

func (rs *receiptSet) errContended() error {
	return &queue.Error{Op: "settle claim", Subject: string(rs.seg.ID), Kind: queue.KindThrottled, Message: "too many consumers at once"}
}
