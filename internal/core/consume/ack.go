package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file is the path of an ack, in call order:
//
//	Ack           settles the receipts with ackAction
//	settle        groups the receipts by claim, and collects a result for each receipt
//	ackHere       acknowledges the sets in this process, unless the topic's owner has confirmed them
//	settleAll     settles the sets of each cursor
//	settleSet     finds the cursor record that holds a set's claim
//	ackSet        coalesces concurrent acks of one claim
//	write         writes the update, and handles conflicts and lost responses (ack_write.go)
//
// A release (ack_release.go), an extension (ack_extend.go, ack_renew.go) and an ack with further writes (ack_supplier.go) enter
// this path at settle, with their own action. Paced and piggybacked acks (see doc.go), and requests with several claims in one
// cursor (ack_shared.go), reach settleSet only if a shared update has not covered them.

// maxCoalescedAcks limits the requests that share one ack update. DynamoDB can apply that many ranges without a read of
// the cursor.
const maxCoalescedAcks = 40

// Ack marks claimed messages as done. It returns an error, or nil, for each receipt, in order.
//
// A receipt whose messages are already done succeeds, so an ack can be repeated. A receipt whose claim no longer holds
// one of its messages fails with CodeClaimLost, and the other receipts are still acknowledged. The cost is one update
// per cursor record, or less if concurrent requests are coalesced, and a read of each record if it has several of the claims.
//
// The second result is an error of the whole request: NotFound for the topic or the subscription, or Invalid unless
// there are 1 to queue.MaxReceipts receipts.
func (s *Service) Ack(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	return s.settle(ctx, topic, subscription, receipts, ackAction())
}

// action is what a request does to the messages of its receipts.
type action struct {
	effect effect
	// alone settles one claim, and plan adds a claim to an update. Without plan, all claims are settled alone.
	alone settleFunc
	plan  planFunc
	// supplier, unless nil, adds further writes to each update.
	supplier Supplier
	// doubtsForks makes settle call doubtForks.
	doubtsForks bool
	ifCancelled ifCancelled
	// alreadyRecorded is set if the messages that it finishes are in the totals and the job index already, as cancelled jobs are.
	alreadyRecorded bool
}

// effect says whether messages are still in flight after an action.
type effect int

const (
	// keeps leaves them in flight.
	keeps effect = iota
	// finishes acknowledges them.
	finishes
	// returns gives them up, at once or within JobEndWait.
	returns
)

func ackAction() action {
	return action{effect: finishes, alone: ackSet, plan: planAck, ifCancelled: endsQuietly}
}

// isOrdinaryAck reports whether the action is that of Ack, which the topic's owner or a paced update may write.
func (a action) isOrdinaryAck() bool {
	return a.effect == finishes && a.supplier == nil && !a.alreadyRecorded
}

func planAck(_ context.Context, _ *recordUpdate, rs *receiptSet, held []record.OffsetRange) (record.AckUpdate, error) {
	u := rs.newUpdate()
	u.Done = held
	return u, nil
}

// settleFunc acknowledges, releases or extends a set's messages in one cursor record. It returns the record as it was
// before, and the offsets for which it succeeded.
type settleFunc func(ctx context.Context, rs *receiptSet) (before *record.Cursor, settled []record.OffsetRange, err error)

// settle groups receipts by claim, applies an action to each set, and returns an error, or nil, for each receipt.
func (s *Service) settle(ctx context.Context, topic, subscription string, receipts []queue.Receipt, a action) ([]error, error) {
	if n := len(receipts); n < 1 || n > queue.MaxReceipts {
		return nil, queue.Invalid("receipts", queue.MaxReceipts, "must be 1 to %d, not %d", queue.MaxReceipts, n)
	}
	m, sub, err := s.Views.OpenToConsume(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	sheddable := s.mayShed(sub, a)
	if sheddable && s.ShedsTransactions(m) {
		return slices.Repeat([]error{errAckOverloaded(nil)}, len(receipts)), nil
	}
	sets, errs, err := s.receiptSets(ctx, m, sub, receipts)
	if err != nil {
		return nil, err
	}
	switch {
	case !a.isOrdinaryAck():
		settleAll(ctx, sets, errs, a)
	case s.router == nil || len(sets) == 0:
		s.ackHere(ctx, sets, errs)
	default:
		// Ownership: if another server owns the topic, only what it does not confirm is left to this one.
		s.router.Observe(sets[0].seg)
		s.ackHere(ctx, s.ackAtOwner(ctx, sets), errs)
	}
	settleCancelled(ctx, sets, errs, a)

	var missing []*receiptSet
	for _, rs := range sets {
		if rs.claimMissing || rs.lostToSeek(ctx, topic, errs) {
			missing = append(missing, rs)
		}
	}
	if len(missing) > 0 && s.retarget(ctx, topic, subscription, missing, errs) {
		settleAll(ctx, missing, errs, a)
		settleCancelled(ctx, missing, errs, a)
	}
	if a.isOrdinaryAck() && sub.Policy().IndexesAcks {
		s.ackInHalves(ctx, topic, subscription, receipts, errs)
	}
	if a.doubtsForks {
		doubtForks(missing, errs)
	}
	if sheddable {
		s.observeOverload(m, errs)
	}
	if a.effect != keeps {
		s.reportJobsEnded(ctx, m, sub, errs, a.effect == returns)
	}
	if a.effect != finishes && sub.Policy().LongClaims {
		s.finishDroppedJobs(ctx, topic, sub, truncatedJobs(sets, errs))
	}
	return errs, nil
}

// ackHere acknowledges the sets of one request in this process, and puts the results into errs.
func (s *Service) ackHere(ctx context.Context, sets []*receiptSet, errs []error) {
	if s.pacer != nil && (len(sets) == 0 || !sets[0].sub.Policy().CountsOutcomes) {
		s.pacer.ack(ctx, sets, errs)
	} else {
		settleAll(ctx, sets, errs, ackAction())
	}
}

// settleAll settles sets, and puts the results into errs.
func settleAll(ctx context.Context, sets []*receiptSet, errs []error, a action) {
	byCursor := groupByCursor(sets)
	parallel.For(len(byCursor), func(i int) {
		sets := byCursor[i]
		if sharesUpdates(sets, a) {
			settleShared(ctx, sets, a)
		}
		parallel.For(len(sets), func(i int) {
			rs := sets[i]
			if len(rs.ranges) == 0 || rs.failure != nil {
				rs.report(errs, nil, rs.failure)
				return
			}
			before, settled, err := rs.settleSet(ctx, a.alone)
			rs.claimMissing = err == nil && (before == nil || before.Claims[rs.claim].Attempt == 0)
			rs.report(errs, settled, err)
		})
	})
}

// settleSet applies f to each cursor record that holds messages of the set. That is usually the first record alone.
// before is a record that had the claim, if any did.
func (rs *receiptSet) settleSet(
	ctx context.Context, f settleFunc,
) (before *record.Cursor, settled []record.OffsetRange, err error) {
	leaves, end := rs.cachedLeaves(), rs.ranges[len(rs.ranges)-1].Hi
	if end <= leaves.End && !rs.sub.TracksKeys() { // all of the messages have moved to leaves
		return rs.settleInLeaves(ctx, f, leaves, nil, nil, nil)
	}
	if leaf := rs.findDistributed(ctx, leaves); leaf != nil {
		leaves.End = max(leaves.End, end)
		return rs.settleInLeaves(ctx, f, leaves, nil, nil, leaf)
	}
	before, settled, err = f(ctx, rs)
	if err != nil || before == nil || before.Leaves.End <= rs.ranges[0].Lo {
		return before, settled, err
	}
	return rs.settleInLeaves(ctx, f, rs.s.cache.noteLeaves(cursorID{rs.sub.ID, rs.seg.ID}, before.Leaves), before, settled, nil)
}

// ackSet is the settleFunc of an ack. Many consumers may share one claim, so requests that arrive while the claim is
// being updated share the next update.
func ackSet(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
	s := rs.s
	waiter := &ackWaiter{done: rs.ranges}
	err := s.acks.Do(ctx, claimLocation{rs.key(), rs.claim}, waiter, func(ctx context.Context, waiters []*ackWaiter) {
		if len(waiters) > 1 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, coalescedTimeout)
			defer cancel()
		}
		var done []record.OffsetRange
		for _, w := range waiters {
			done = append(done, w.done...)
		}
		before, _, err := rs.writeAlone(ctx, action{effect: finishes, plan: planAck}, rangeset.Union(done))
		for _, w := range waiters {
			w.before, w.indexed, w.err = before, rs.indexed, err
		}
	})
	if err != nil {
		return nil, nil, meta.Canceled(ctx, "ack")
	}
	if waiter.err != nil {
		return nil, nil, waiter.err
	}
	rs.indexed = waiter.indexed
	return waiter.before, rs.ackedIn(waiter.before), nil
}

// ackedIn returns the offsets for which an ack of the set's claim has succeeded, given the record before it.
func (rs *receiptSet) ackedIn(before *record.Cursor) []record.OffsetRange {
	return append(cursors.HeldBy(before, rs.claim), cursors.DoneIn(before)...)
}

// settleOnce makes one attempt at an update of the set's record, for a caller that swaps claims or moves dead letters.
func (rs *receiptSet) settleOnce(ctx context.Context, st cursors.Settlement) cursors.Settled {
	settled := rs.s.Cursors.Settle(ctx, rs.sub, st)
	rs.indexed = settled.Err == nil
	return settled
}

// claimLocation identifies a claim in one cursor record.
type claimLocation struct {
	record meta.Key
	claim  queue.ClaimID
}

// ackWaiter is one request's share of a coalesced ack: the offsets to acknowledge, and the result.
type ackWaiter struct {
	done    []record.OffsetRange
	before  *record.Cursor
	indexed bool
	err     error
}

// receiptSet is the receipts of one request that belong to one claim.
type receiptSet struct {
	s     *Service
	m     *catalog.Map
	sub   *record.Subscription
	seg   *record.Segment
	claim queue.ClaimID
	// leaf is the record to update, as it was read. nil stands for the first record.
	leaf *record.Cursor
	// indexed is set once an update of that record has had its whole effect, so that its chain needs no repair.
	indexed bool
	// readOnly is set if the request only reads the claim.
	readOnly bool

	receipts []queue.Receipt
	// positions are the indexes of the receipts in the request.
	positions []int
	// ranges is the union of the receipts' offsets, apart from those that a shared update has settled, which are confirmed.
	ranges, confirmed []record.OffsetRange
	// settled are all offsets for which the request has succeeded. report sets it.
	settled []record.OffsetRange
	// failure is the error with which a shared update has given up.
	failure error
	// released are the offsets that an update of this request took out of the claim, or may have if its response was
	// lost. They count as settled even if a split has since moved them to a leaf, which cannot show who released them.
	released []record.OffsetRange
	// claimMissing is set if the cursor turned out not to have the claim.
	claimMissing bool
	// unconfirmed is set if the topic's owner or a shared update may have acknowledged messages of the set, or still may.
	unconfirmed bool
}

// newUpdate returns an empty update of the set's claim.
func (rs *receiptSet) newUpdate() record.AckUpdate {
	u := record.AckUpdate{Subscription: rs.sub.ID, Segment: rs.seg.ID, Claim: rs.claim, Wake: rs.wakeScope()}
	if rs.leaf != nil {
		u.Leaf = rs.leaf.Leaf
	}
	return u
}

func (rs *receiptSet) wakeScope() record.WakeScope { return rs.sub.WakeScope(rs.m.Topic) }

// key returns the key of the cursor record to update.
func (rs *receiptSet) key() meta.Key { return rs.newUpdate().Target() }

// receiptSets groups receipts by claim. It also returns the request's per-receipt errors, already filled in for
// receipts that are malformed or name a segment which the topic does not have.
func (s *Service) receiptSets(
	ctx context.Context, m *catalog.Map, sub *record.Subscription, receipts []queue.Receipt,
) ([]*receiptSet, []error, error) {
	type key struct {
		seg   queue.SegmentID
		claim queue.ClaimID
	}
	var sets []*receiptSet
	index := make(map[key]*receiptSet)
	errs := make([]error, len(receipts))
	m, _, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, nil, err
	}
	refreshed, unknownSegment := false, false
	var barrier meta.Barrier
	for i, r := range receipts {
		if r.Lo >= r.Hi || r.Hi-r.Lo > queue.MaxClaimMessages || r.Hi > queue.MaxOffset+1 {
			errs[i] = queue.Invalid("receipts", nil, "not a receipt")
			continue
		}
		rs := index[key{r.Segment, r.Claim}]
		if rs == nil {
			seg, err := m.Find(ctx, r.Segment)
			if err == nil && seg == nil && !refreshed {
				// Another process may have learned of the segment first. One refresh is enough for all receipts.
				barrier = s.Meta.Barrier()
				if m, err = s.Catalog.Refresh(ctx, m); err == nil {
					seg, err = m.Find(ctx, r.Segment)
				}
				refreshed = true
			}
			if err != nil {
				return nil, nil, err
			}
			if seg == nil {
				errs[i] = claimLost(&r)
				unknownSegment = true
				continue
			}
			rs = &receiptSet{s: s, m: m, sub: sub, seg: seg, claim: r.Claim}
			if n := len(receipts); i == 0 { // usually all receipts belong to one claim
				rs.receipts, rs.positions = make([]queue.Receipt, 0, n), make([]int, 0, n)
			}
			index[key{r.Segment, r.Claim}] = rs
			sets = append(sets, rs)
		}
		rs.receipts, rs.positions = append(rs.receipts, r), append(rs.positions, i)
		rs.ranges = rangeset.Append(rs.ranges, record.OffsetRange{Lo: r.Lo, Hi: r.Hi})
	}
	if unknownSegment { // a former primary lacks the segments of its successor, and cannot pass a barrier
		if err := barrier.Wait(ctx); err != nil {
			return nil, nil, err
		}
	}
	for _, rs := range sets {
		rs.ranges = rangeset.Union(rs.ranges)
	}
	return sets, errs, nil
}

// groupByCursor partitions the sets of a request by segment.
func groupByCursor(sets []*receiptSet) [][]*receiptSet {
	var byCursor [][]*receiptSet
	for _, rs := range sets {
		i := slices.IndexFunc(byCursor, func(others []*receiptSet) bool { return others[0].seg.ID == rs.seg.ID })
		if i < 0 {
			i, byCursor = len(byCursor), append(byCursor, nil)
		}
		byCursor[i] = append(byCursor[i], rs)
	}
	return byCursor
}

// mergedReceipts returns a receipt for each range of the sets.
func mergedReceipts(sets []*receiptSet) []queue.Receipt {
	var receipts []queue.Receipt
	for _, rs := range sets {
		for _, r := range rs.ranges {
			receipts = append(receipts, queue.Receipt{Segment: rs.seg.ID, Claim: rs.claim, Lo: r.Lo, Hi: r.Hi})
		}
	}
	return receipts
}

// report puts a result into errs for each of the set's receipts. settled and err are those of the messages that are not confirmed.
func (rs *receiptSet) report(errs []error, settled []record.OffsetRange, err error) {
	if err != nil {
		err, settled = queue.Unsure(err, rs.unconfirmed || len(rs.confirmed) > 0), nil
	} else {
		settled = append(settled, rs.released...)
	}
	settled = rangeset.Union(append(settled, rs.confirmed...))
	rs.settled = settled
	for i, pos := range rs.positions {
		switch r := &rs.receipts[i]; {
		case rangeset.Covers(settled, record.OffsetRange{Lo: r.Lo, Hi: r.Hi}):
			errs[pos] = nil
		case err != nil:
			errs[pos] = err
		default:
			errs[pos] = claimLost(r)
		}
	}
}

// lostToSeek reports whether a set has lost messages that a seek may have taken, although it has found a part of their claim.
func (rs *receiptSet) lostToSeek(ctx context.Context, topic string, errs []error) bool {
	if !slices.ContainsFunc(rs.positions, func(pos int) bool { return errs[pos] != nil && queue.CodeOf(errs[pos]) == queue.CodeClaimLost }) {
		return false
	}
	_, sub, err := rs.s.Views.OpenSubscription(ctx, topic, rs.sub.Name) // a seek takes claims only once every cache has it
	return err != nil || sub.Seek != nil || sub.ID != rs.sub.ID
}

// retarget handles sets whose claim the cursor does not have. Usually the claim has simply ended. But another process
// may have moved or recreated the subscription, which changes its ID, and the cursor under the old ID then says nothing
// about the claim. In that case retarget points the sets at the new ID and returns true. If it cannot reload the
// subscription, it puts the error into errs.
func (s *Service) retarget(ctx context.Context, topic, subscription string, sets []*receiptSet, errs []error) bool {
	m, err := s.Catalog.Reload(ctx, topic)
	if err == nil && m.Subscriptions[subscription] != nil && m.Subscriptions[subscription].Seek != nil { // it may have the claims
		if _, err = s.Repairer.FinishSeek(ctx, m, m.Subscriptions[subscription]); err == nil {
			m, err = s.Catalog.Reload(ctx, topic)
		}
	}
	if err == nil && m.Subscriptions[subscription] == nil {
		err = logview.MissingSubscription(m, subscription)
	}
	if err != nil {
		for _, rs := range sets {
			for _, pos := range rs.positions {
				// An earlier attempt whose response was lost may have settled these messages.
				errs[pos] = queue.Unsure(err, errs[pos] == nil)
			}
		}
		return false
	}
	sub := m.Subscriptions[subscription]
	if sub.ID == sets[0].sub.ID {
		return false
	}
	for _, rs := range sets {
		rs.m, rs.sub = m, sub
		if !rs.claimMissing { // the rest of the claim was settled before it moved
			rs.confirmed, rs.ranges = rs.settled, rangeset.Subtract(rs.ranges, rs.settled)
		}
	}
	return true
}

func claimLost(r *queue.Receipt) error {
	return &queue.Error{
		Op: "settle claim", Subject: queue.MessageID{Segment: r.Segment, Offset: r.Lo}.String(),
		Kind: queue.KindConflict, Code: queue.CodeClaimLost,
		Message: "the claim no longer holds the message",
	}
}
