package consume

import (
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file settles the claims that one request has in a cursor with one update for each record. An update for each claim would
// rewrite the same record many times, and on DynamoDB the transactions among those updates would cancel each other. Updates with
// further writes also share those writes (see Transaction).
//
// A shared update handles only messages that their claim holds. settleSet gets the others, and finds out what has become of them.
// It also gets those whose shared update keeps conflicting, because an update of a single claim conflicts only if the claim has lost messages.
//
// An AckUpdate of several claims would save the read of the record, but its DynamoDB expression would have to guess how each
// claim is stored.

// sharesUpdates reports whether the sets of one cursor are worth the reads that settleShared makes.
func sharesUpdates(sets []*receiptSet, a action) bool {
	rs := sets[0]
	if a.plan != nil && rs.sub.TracksKeys() && rangeset.Len(rs.ranges) > 1 && len(a.suppliers(rs.sub)) > 0 {
		// A read costs much less than a transaction for each chain. A function's cache often lacks the latest leaves.
		if rs.s.TuneForDynamoDB || rs.ranges[0].Lo < rs.cachedLeaves().End {
			return true
		}
	}
	if a.plan == nil || len(sets) > 1 || a.effect != finishes || !cursors.RoundRobin(rs.sub) {
		return a.plan != nil && len(sets) > 1
	}
	// With round-robin, even one claim may be spread over many chains, whose updates can share a transaction.
	leaves, belowEnd := rs.cachedLeaves(), 0
	if leaves.Sharded() && leaves.Distribution.State != record.DistributionAbandoned {
		return false // the messages are probably not in chains
	}
	for _, r := range rs.receipts {
		if r.Lo < leaves.End {
			belowEnd++
		}
	}
	// One receipt has nothing to share. But an ordinary ack makes its chain due, and every function that polls would visit the key in vain.
	return belowEnd > 1 || belowEnd == 1 && rs.s.SeparateTokenWrites && rs.sub.RateLimitPerKey.IsSet()
}

// settleShared applies an action to the sets of one cursor. It moves the offsets that it settles from each set's ranges to its
// confirmed offsets, and sets the failure of a set if the store keeps failing.
func settleShared(ctx context.Context, sets []*receiptSet, a action) {
	ctx, flush := longpoll.DeferSignals(ctx) // until the chains are due
	defer flush()
	for updates := locateClaims(ctx, sets); len(updates) > 0; {
		sets[0].s.write(ctx, a, slices.Clone(updates))
		var rest []*recordUpdate
		for _, u := range updates {
			u.updateSets(a)
			if u.After != nil && u.Err == nil && len(u.last.deadLetters) > 0 { // a transaction moves only so many
				u.cur, u.Settled = u.After, cursors.Settled{}
				rest = append(rest, u)
			}
		}
		updates = rest
	}
}

// updateSets passes the result of a shared update on to its sets.
func (u *recordUpdate) updateSets(a action) {
	noteUnconfirmed(a, u.unconfirmed)
	if u.After == nil {
		// Separate updates have remedies for other errors: for a record that is too large, or a dead-letter topic that is missing.
		if u.Err != nil && (u.unknown() || queue.Retryable(u.Err) && !errors.Is(u.Err, move.ErrRelocated)) {
			for _, rs := range u.sets {
				rs.failure = queue.Unsure(u.Err, u.unknown())
			}
		}
		return
	}
	planned := u.last.planned
	if n := len(u.last.deadLetters); n > 0 {
		u.sets[0].s.Mover.ReportDeadLetters(u.sets[0].sub, n)
		if cursors.MayHaveSplit(u.cur, u.After) { // after a lost response, messages that have moved to a leaf look done
			noteUnconfirmed(a, planned)
			return
		}
	}
	for i := range planned {
		rs := planned[i].set
		if u.Err != nil {
			rs.failure = u.Err
			continue
		}
		offsets := rangeset.Intersect(planned[i].offsets(), cursors.HeldBy(u.Before, rs.claim))
		rs.confirmed, rs.ranges = append(rs.confirmed, offsets...), rangeset.Subtract(rs.ranges, offsets)
	}
}

// noteUnconfirmed records updates that may have taken effect.
func noteUnconfirmed(a action, updates []plannedUpdate) {
	for i := range updates {
		p := &updates[i]
		p.set.unconfirmed = true
		if a.effect != finishes && len(p.Extend) == 0 { // unlike an ack or an extension, a release cannot be recognized afterwards
			p.set.released = append(p.set.released, p.offsets()...)
		}
	}
}
