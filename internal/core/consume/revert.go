package consume

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reverts claims that provably never reached a client: their messages become claimable again, and the delivery
// does not count. A claim that a client may have must expire instead.
//
// The request makes the first attempt itself, because a Lambda function freezes after its response. On a server, the
// RevertQueue repeats the attempt until the store has confirmed it, and the claim can no longer be written late.
//
// A claim that reached no client still expires, and counts as a delivery, in these cases:
//   - Its server dies, or the RevertQueue is full.
//   - A request finds it expired before the revert succeeds.
//   - A duplicate of its write, or a failover that loses writes, brings it back after the revert.
//   - The owner's response is lost, and the claim lies beyond a cursor's first 1,000 leaves.

const (
	// maxWriteDelay is how late a write with an unknown outcome is expected to arrive. AWS rejects older signatures, and
	// Linux stops retransmitting after about as long.
	maxWriteDelay = 15 * time.Minute
	// maxTagSearchLeaves limits the leaves of a cursor that are searched for the claims of a failed call.
	maxTagSearchLeaves = 1000
)

// revert identifies claimed messages that no client has received. The implementations differ only in what the caller knows:
// the claim, its receipts, or the tag of its call.
//
// A revert is immutable, and holds no store or cached map. Its write is conditional on a random claim ID, so it is safe to
// repeat at any time and on any primary.
type revert interface {
	// attempt releases the messages. pending reports that the claim may still be written afterwards.
	attempt(ctx context.Context, s *Service) (pending bool, err error)
	// weight is the revert's approximate size in memory, in ranges of messages.
	weight() int
}

// revertOverhead is the weight of a revert without its ranges.
const revertOverhead = 4

// startRevert makes the first attempt at r, even if ctx has ended. It queues r if that fails, or if the claim may still be
// written during the next watch. Unlike r, first may use the maps of its request.
func (s *Service) startRevert(ctx context.Context, r revert, watch time.Duration, first func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	if err := first(ctx); err != nil || watch > 0 {
		s.queueRevert(ctx, r, watch, err)
	}
}

// queueRevert leaves r to the queue. cause is the error of an attempt, or nil.
func (s *Service) queueRevert(ctx context.Context, r revert, watch time.Duration, cause error) {
	switch {
	case s.Reverts.add(r, watch):
	case s.Reverts != nil:
		s.logAbandonedRevert(ctx, &queue.Error{Op: "revert claim", Kind: queue.KindThrottled, Message: "too many reverts are queued"})
	case cause != nil:
		s.logAbandonedRevert(ctx, cause)
	}
}

// logAbandonedRevert reports a claim that will expire: its messages come back later, and the delivery counts.
func (s *Service) logAbandonedRevert(ctx context.Context, err error) {
	if !queue.Is(err, queue.KindNotFound) { // the claim was deleted with its subscription
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "claimed messages could not be released", slog.Any("error", err))
	}
}

// isPermanent reports whether a revert would fail again although the store works.
func isPermanent(err error) bool {
	return slices.Contains([]queue.Kind{queue.KindNotFound, queue.KindInvalid, queue.KindCorrupt}, queue.KindOf(err))
}

// subscriptionRef identifies a subscription across renames, seeks and failovers.
type subscriptionRef struct {
	topicName, name string
	topic           queue.TopicID
	created         queue.Millis
}

func refTo(m *catalog.Map, sub *record.Subscription) subscriptionRef {
	return subscriptionRef{topicName: m.Name, name: sub.Name, topic: m.ID(), created: sub.Created}
}

// open returns NotFound if the subscription has been deleted, which ends its claims.
func (r subscriptionRef) open(ctx context.Context, s *Service) (*catalog.Map, *record.Subscription, error) {
	m, sub, err := s.Views.OpenSubscription(ctx, r.topicName, r.name)
	if err == nil && m.ID() == r.topic && sub.Created == r.created || err != nil && !queue.Is(err, queue.KindNotFound) {
		return m, sub, err
	}
	if m, err = s.Catalog.OpenID(ctx, r.topicName, r.topic); err != nil {
		return nil, nil, err
	}
	sub = m.Subscriptions[r.name]
	if sub == nil || sub.Created != r.created {
		return nil, nil, logview.MissingSubscription(m, r.name)
	}
	return m, sub, nil
}

// claimRevert turns messages of a claim into retries.
type claimRevert struct {
	sub     subscriptionRef
	seg     queue.SegmentID
	claim   queue.ClaimID
	retries []record.Retry
	// leaf is claimplan.NewClaim.Leaf.
	leaf string
	// unconfirmed, unless nil, is an update of the write that creates the claim, whose outcome is unknown.
	unconfirmed *record.ClaimUpdate
}

func newClaimRevert(pc *plannedClaim, retries []record.Retry) *claimRevert {
	return &claimRevert{sub: refTo(pc.m, pc.sub), seg: pc.seg.ID, claim: pc.Claim.ID, retries: retries, leaf: pc.Leaf}
}

// revertClaims reverts whole claims that have been written.
func (s *Service) revertClaims(ctx context.Context, claims []plannedClaim) {
	parallel.For(len(claims), func(i int) { s.revertMessages(ctx, &claims[i], claims[i].PreviousState()) })
}

// revertMessages turns some messages of a claim that has been written into the given retries.
func (s *Service) revertMessages(ctx context.Context, pc *plannedClaim, retries []record.Retry) {
	r := newClaimRevert(pc, retries)
	s.startRevert(ctx, r, 0, func(ctx context.Context) error {
		_, err := r.release(ctx, s, pc.m, pc.sub, pc.seg)
		return err
	})
}

// revertUnconfirmed queues the claims of a write that includes p's update, and that may have taken effect or still may.
// The request makes no attempt, because it has just failed to confirm the write.
func (p *plan) revertUnconfirmed(ctx context.Context, claims []plannedClaim) {
	update := p.update // a copy, so that the queue does not retain the plan
	for i := range claims {
		r := newClaimRevert(&claims[i], claims[i].PreviousState())
		r.unconfirmed = &update
		p.s.queueRevert(ctx, r, maxWriteDelay, nil)
	}
}

// revertExpired finishes the queued reverts of the expired claims in a record. After an outage that outlasted their
// visibility timeout, the group could otherwise overtake the queue, and count or dead-letter the messages. It returns the
// latest known state of the record, even with an error.
func (g *claimGroup) revertExpired(ctx context.Context, cur *record.Cursor) (*record.Cursor, error) {
	if g.s.Reverts == nil || cur == nil || cursors.CountLive(cur, g.now) == cur.InFlight() {
		return cur, nil
	}
	found := g.s.Reverts.find(revertBatch, func(e *queuedRevert) bool {
		r, ok := e.revert.(*claimRevert)
		return ok && cur.Claims[r.claim].Holds(r.retries[0].Lo)
	})
	if len(found) == 0 {
		return cur, nil
	}
	for _, e := range found {
		if _, err := e.attempt(ctx, g.s); err != nil && queue.Retryable(err) {
			return cur, err
		}
	}
	reverted, err := g.s.Cursors.Read(ctx, cur.Key())
	return cmp.Or(reverted, cur), err // if the record is gone, the group's write finds that out
}

func (r *claimRevert) weight() int { return revertOverhead + len(r.retries) }

func (r *claimRevert) attempt(ctx context.Context, s *Service) (pending bool, _ error) {
	m, sub, err := r.sub.open(ctx, s)
	if err != nil {
		return false, err
	}
	seg, err := s.Views.FindSegment(ctx, m, r.seg)
	if err != nil || seg == nil {
		return false, err
	}
	// Before the release: a write that arrived between the two would otherwise be missed. After a seek, it can only reach the old cursor.
	if r.unconfirmed != nil && r.unconfirmed.Subscription == sub.ID {
		cur, err := s.Cursors.Read(ctx, r.unconfirmed.Target())
		if err != nil {
			return false, err
		}
		pending = mayStillApply(r.unconfirmed, cur)
	}
	// The release is sent even if the read shows no claim. A commit that waits for a standby is invisible, but blocks writes.
	found, err := r.release(ctx, s, m, sub, seg)
	return pending && !found, err
}

// mayStillApply reports whether the condition of u holds for cur, or can come to hold again.
func mayStillApply(u *record.ClaimUpdate, cur *record.Cursor) bool {
	_, err := cursors.Preview(cur, u)
	failed, ok := meta.AsConditionFailed(err)
	if !ok {
		return true
	}
	// A retry that another claim has taken returns if that claim is reverted too.
	return failed.Reason == meta.ReasonRetry && !slices.ContainsFunc(u.DropRetries, func(r record.Retry) bool { return cur.IsDone(r.Lo) })
}

// release writes the retries, and reports whether the claim held any messages.
func (r *claimRevert) release(ctx context.Context, s *Service, m *catalog.Map, sub *record.Subscription, seg *record.Segment) (bool, error) {
	rs := &receiptSet{s: s, m: m, sub: sub, seg: seg, claim: r.claim}
	for _, retry := range r.retries {
		rs.ranges = append(rs.ranges, retry.OffsetRange)
	}
	rs.ranges = rangeset.Union(rs.ranges)
	release := func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		u := rs.newUpdate()
		u.Release = r.retries
		before, _, err := rs.writeUpdate(ctx, u)
		return before, cursors.HeldBy(before, rs.claim), err
	}
	if r.leaf != "" {
		leaf, err := s.Cursors.ReadWithRetry(ctx, record.AckUpdate{Subscription: sub.ID, Segment: seg.ID, Leaf: r.leaf}.Target())
		if err != nil {
			return false, err
		}
		if len(cursors.HeldBy(leaf, r.claim)) > 0 {
			_, held, err := rs.settleInLeaves(ctx, release, record.Leaves{End: leaf.Next}, nil, nil, leaf)
			return len(held) > 0, err
		}
	}
	_, held, err := rs.settleSet(ctx, release)
	return len(held) > 0, err
}

// receiptRevert releases messages that Claim has returned.
type receiptRevert struct {
	topic, subscription string
	receipts            []queue.Receipt
	expiries            []queue.Millis
}

// Revert takes back messages that Claim has returned, but that the caller could not pass on. The delivery does not count.
// It works even if ctx has ended, and a server retries it until the store works.
//
// If another request can hand out the same receipts, it must extend them first, and expiries must list the original
// Delivery.ClaimExpires values. Messages with any other expiry then stay claimed. Otherwise expiries is nil.
func (s *Service) Revert(ctx context.Context, topic, subscription string, receipts []queue.Receipt, expiries []queue.Millis) {
	for chunk := range slices.Chunk(receipts, queue.MaxReceipts) {
		r := &receiptRevert{topic, subscription, slices.Clone(chunk), slices.Clone(expiries)}
		s.startRevert(ctx, r, 0, func(ctx context.Context) error {
			_, err := r.attempt(ctx, s)
			return err
		})
	}
}

func (r *receiptRevert) weight() int { return revertOverhead + len(r.receipts) }

func (r *receiptRevert) attempt(ctx context.Context, s *Service) (pending bool, err error) {
	var errs []error
	if r.expiries == nil {
		errs, err = s.Release(ctx, r.topic, r.subscription, r.receipts, *uncountedRelease())
	} else {
		errs, err = s.settle(ctx, r.topic, r.subscription, r.receipts, swapAction(returns, r.planUnlessExtended, r.releaseUnlessExtended))
	}
	if err != nil {
		return false, err
	}
	for _, err := range errs {
		if err != nil && queue.CodeOf(err) != queue.CodeClaimLost {
			return false, err
		}
	}
	if cmp.Or(errs...) == nil {
		return false, nil
	}
	// An earlier attempt may have taken effect late, and so without a signal. This one has only read that, so no listener knows.
	m, err := s.Catalog.Open(ctx, r.topic)
	if err == nil {
		s.Hub.Signal(m.ID())
	}
	return false, err
}

// releaseUnlessExtended is a settleFunc. Of this release and a concurrent extension, only one succeeds.
func (r *receiptRevert) releaseUnlessExtended(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
	before, _, err := rs.swapClaim(ctx, r.planUnlessExtended)
	return before, cursors.HeldBy(before, rs.claim), err
}

func (r *receiptRevert) planUnlessExtended(rs *receiptSet, u *record.AckUpdate, claim record.Claim, p record.Part) {
	if slices.Contains(r.expiries, p.Expires) {
		retry := rs.retryFor(claim, uncountedRelease())
		retry.OffsetRange = p.OffsetRange
		u.Release = append(u.Release, retry)
	}
}

func uncountedRelease() *ReleaseOptions { return &ReleaseOptions{HasDelay: true, Uncounted: true} }

// callRevert reverts the claims that a topic's owner has made for a call whose result did not arrive.
type callRevert struct {
	sub   subscriptionRef
	tag   []byte
	group *callGroup
}

// revertCall reverts the claims with a call's tag, and the undelivered messages of its group's shared claims.
// watch is how long the owner may go on serving the call.
func (p *longPoll) revertCall(ctx context.Context, tag []byte, group *callGroup, watch time.Duration) {
	group.fail()
	r := &callRevert{refTo(p.m, p.sub), tag, group}
	p.s.startRevert(ctx, r, watch, func(ctx context.Context) error {
		return r.search(ctx, p.s, p.m, p.sub, 0) // the client does not wait for a search of the leaves
	})
}

func (*callRevert) weight() int { return revertOverhead }

func (r *callRevert) attempt(ctx context.Context, s *Service) (pending bool, _ error) {
	m, sub, err := r.sub.open(ctx, s)
	if err != nil {
		return false, err
	}
	return true, r.search(ctx, s, m, sub, maxTagSearchLeaves)
}

// search reverts the call's claims in the first record of each cursor, and in up to maxLeaves of its leaves.
func (r *callRevert) search(ctx context.Context, s *Service, m *catalog.Map, sub *record.Subscription, maxLeaves int) error {
	m, sub, err := m.ViewFor(ctx, sub)
	if err != nil {
		return err
	}
	segs, now := s.Cursors.UndrainedSegments(m, sub), s.Clock.Millis()
	errs := make([]error, len(segs))
	parallel.For(len(segs), func(i int) {
		var claims []record.Claim
		claims, errs[i] = r.findClaims(ctx, s, record.CursorKey(sub.ID, segs[i].ID), maxLeaves)
		// The simulator needs the same store calls in each run.
		slices.SortStableFunc(claims, func(a, b record.Claim) int { return bytes.Compare(a.ID[:], b.ID[:]) })
		var lost []plannedClaim
		for _, claim := range claims {
			retry := record.Retry{Attempts: claim.Attempt - 1, NotBefore: now, Reason: claim.Reason, FirstDelivered: claim.FirstDelivered}
			lost = append(lost, plannedClaim{m: m, sub: sub, seg: segs[i], Claim: claim, RevertTo: retry})
		}
		s.revertClaims(ctx, lost)
	})
	return cmp.Or(errs...)
}

func (r *callRevert) findClaims(ctx context.Context, s *Service, cursor meta.Key, maxLeaves int) (claims []record.Claim, _ error) {
	collect := func(cur *record.Cursor) {
		for id, claim := range cur.Claims {
			if r.group.shares(id) {
				if parts := r.group.undelivered(claim); len(parts) > 0 {
					claims = append(claims, claim.WithParts(parts))
				}
			} else if bytes.HasPrefix(id[:], r.tag) {
				claims = append(claims, claim)
			}
		}
	}
	first, err := s.Cursors.Read(ctx, cursor)
	if err != nil || first == nil {
		return nil, err
	}
	collect(first)
	if maxLeaves == 0 {
		return claims, nil
	}
	for leaf, err := range s.Cursors.AllLeaves(ctx, first) {
		if err != nil || maxLeaves == 0 {
			return claims, err
		}
		collect(leaf)
		maxLeaves--
	}
	return claims, nil
}
