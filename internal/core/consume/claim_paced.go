package consume

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file applies Deps.CommitInterval. Claims and acks wait in one queue for each cursor, and while three or more
// overlap the queue is served once an interval, with one update. There are three exceptions:
//
//   - A batch that writes nothing does not start an interval, so empty polls delay nobody.
//   - A pass waits for at most one cursor. It skips other busy cursors if it has messages, and otherwise claims from
//     them without waiting.
//   - A cursor whose consumers have fallen behind is not paced. Each consumer gets one response an interval at most, so
//     too few of them would otherwise never catch up.

// pacedCursorBytes is the default of Deps.MaxCursorBytes with a commit interval. A record then holds the claims of
// whole intervals, and one larger update is cheaper than updates of several leaves.
const pacedCursorBytes = 4000

// pacer has the queues of a process that has a commit interval.
type pacer struct {
	p      *process
	queues keylock.Group[cursorID, *pacedWaiter]
	// locks keeps the claims that bypass a queue from conflicting with its batches.
	locks *keylock.Mutex[cursorID]
}

// pacedWaiter is a claim or an ack in a cursor's queue.
type pacedWaiter struct {
	claim *claimWaiter // nil for an ack
	// acks are an ack's receipts. ackAlone, unless nil, acknowledges them without a read of the cursor.
	acks     *piggybackedAcks
	ackAlone func()
	// set is one of the ack's receipt sets, and identifies the cursor.
	set *receiptSet
	// startsInterval is set on the first waiter of a batch that the next batch must wait for.
	startsInterval bool
}

func newPacer(p *process) *pacer {
	return &pacer{
		p: p,
		queues: keylock.NewGroup[cursorID](keylock.GroupOptions[*pacedWaiter]{
			MaxBatch: maxCoalescedClaims, Interval: p.CommitInterval,
			StartsInterval: func(batch []*pacedWaiter) bool { return batch[0].startsInterval },
		}),
		locks: keylock.New[cursorID](),
	}
}

// claim claims from one segment through its cursor's queue. It fails only if ctx ends first.
func (a *pacer) claim(ctx context.Context, w *claimWaiter) error {
	c := w.pass
	id := cursorID{c.sub.ID, w.turn.seg.ID}
	busy, paced := a.queues.State(id)
	if busy {
		w.turn = &segmentTurn{seg: w.turn.seg} // what the pass has read will be out of date
		switch {
		case len(c.claims) > 0:
			return nil
		case c.waited, a.p.tooLateToWait(ctx):
			return a.p.claims.Do(ctx, id, w, func(ctx context.Context, waiters []*claimWaiter) { a.serveLocked(ctx, id, waiters, nil) })
		case paced, c.signaled:
			// Sleeping long polls can share the update for free. Woken afterwards, they would wait another interval.
			a.p.polls.wake(c.sub.ID, maxCoalescedClaims)
		}
		c.waited = true
	}
	return a.queues.Do(ctx, id, &pacedWaiter{claim: w}, func(ctx context.Context, batch []*pacedWaiter) { a.servePaced(ctx, id, batch) })
}

// tooLateToWait reports whether a request's deadline leaves no time to wait for a paced cursor.
func (p *process) tooLateToWait(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return p.CommitInterval > 0 && ok && time.Until(deadline) < p.CommitInterval+longpoll.ResponseMargin
}

// ack acknowledges receipt sets through their cursors' queues. It makes an ordinary ack for the sets that the shared
// updates did not cover, for example because their messages are in a leaf or already done.
func (a *pacer) ack(ctx context.Context, sets []*receiptSet, errs []error) {
	byCursor := groupByCursor(sets)
	parallel.For(len(byCursor), func(i int) {
		sets := byCursor[i]
		w := &pacedWaiter{acks: newPiggybackedAcks(mergedReceipts(sets)), set: sets[0]}
		if len(sets) == 1 {
			w.ackAlone = func() {
				settleAll(ctx, sets, errs, ackAction())
				sets = nil
			}
		}
		id := cursorID{w.set.sub.ID, w.set.seg.ID}
		// If ctx ends first, the ordinary path reports that for each receipt.
		_ = a.queues.Do(ctx, id, w, func(ctx context.Context, batch []*pacedWaiter) { a.servePaced(ctx, id, batch) })

		var rest []*receiptSet
		done := w.acks.done
		for _, rs := range sets {
			if slices.Contains(done[:len(rs.ranges)], false) {
				rest = append(rest, rs)
			}
			done = done[len(rs.ranges):]
		}
		settleAll(ctx, rest, errs, ackAction())
	})
}

// servePaced serves one batch of a cursor's queue.
func (a *pacer) servePaced(ctx context.Context, id cursorID, batch []*pacedWaiter) {
	var claims []*claimWaiter
	var acks []*piggybackedAcks
	for _, w := range batch {
		if w.claim != nil {
			claims = append(claims, w.claim)
		} else {
			acks = append(acks, w.acks)
		}
	}
	first, wrote := batch[0], true
	switch {
	case len(claims) > 0:
		wrote = a.serveLocked(ctx, id, claims, acks)
	case len(batch) == 1 && first.ackAlone != nil:
		first.ackAlone()
	default:
		a.writeAcks(ctx, id, first.set, acks)
	}
	first.startsInterval = wrote && !a.p.cache.behind.Contains(id)
}

// serveLocked serves claims and acks under the cursor's lock, and reports whether it updated the cursor.
func (a *pacer) serveLocked(ctx context.Context, id cursorID, claims []*claimWaiter, acks []*piggybackedAcks) (wrote bool) {
	ctx, cancel := context.WithTimeout(ctx, coalescedTimeout)
	defer cancel()
	if unlock, err := a.locks.Lock(ctx, id); err == nil { // otherwise the store calls report the end of ctx
		defer unlock()
	}
	now := a.p.Clock.Millis()
	for _, w := range claims {
		w.pass.now = max(w.pass.now, now) // the wait must not shorten the visibility timeout
	}
	turn, wrote := claimTogether(ctx, claims, acks)
	maxLag := a.maxLag(id.sub, claims) // before the sleeping polls are woken
	if wrote && turn.first != nil && turn.view.CountFrom(turn.first.Next) > 0 {
		a.p.polls.wake(id.sub, maxCoalescedClaims) // woken two at a time, they would need several intervals
	}
	if turn.isBehind(ctx, claims[0].pass.sub, now, maxLag) {
		a.p.cache.behind.Add(id, struct{}{})
	} else {
		a.p.cache.behind.Remove(id)
	}
	return wrote
}

// maxLag returns the age at which messages that claims have left behind end the pacing of their cursor. If consumers
// use long polls and none is asleep, all are busy, so any such message shows that there are too few. Idle consumers
// without long polls are invisible, and get one interval to claim the messages.
func (a *pacer) maxLag(sub queue.SubscriptionID, claims []*claimWaiter) time.Duration {
	if slices.ContainsFunc(claims, func(w *claimWaiter) bool { return w.pass.req.longPoll }) && !a.p.polls.hasWaiters(sub) {
		return 0
	}
	return a.p.CommitInterval
}

// isBehind reports whether a claim has left messages that are due and at least maxLag old.
func (turn *segmentTurn) isBehind(ctx context.Context, sub *record.Subscription, now queue.Millis, maxLag time.Duration) bool {
	if turn.first == nil || turn.view == nil {
		return false
	}
	if sub.TracksKeys() && turn.first.Leaves.End != 0 {
		return true // so many messages are waiting for their keys that they were moved to leaves
	}
	oldest := turn.first.Next
	for i := range turn.first.Retries {
		if r := &turn.first.Retries[i]; r.NotBefore <= now {
			oldest = min(oldest, r.Lo)
		}
	}
	loc, ok, _ := turn.view.RefAt(ctx, max(oldest, turn.view.Start))
	return ok && now.Sub(loc.Ref.Created) >= maxLag
}

// writeAcks makes one attempt to acknowledge the receipts of several claims in one update of the cursor's first record.
// After any failure the receipts stay pending, and their requests take the ordinary path.
func (a *pacer) writeAcks(ctx context.Context, id cursorID, rs *receiptSet, acks []*piggybackedAcks) {
	ctx, cancel := context.WithTimeout(ctx, coalescedTimeout)
	defer cancel()
	cur, err := a.p.Cursors.Read(ctx, record.CursorKey(id.sub, id.seg))
	if err != nil || cur == nil {
		return
	}
	p := rs.newAckPlan(cur)
	p.planAcks(acks)
	if !p.hasChanges() {
		return
	}
	if settled := a.p.Cursors.Settle(ctx, rs.sub, cursors.Settlement{Update: p.update, Read: cur}); settled.Err == nil {
		p.acceptAcks()
	}
}
