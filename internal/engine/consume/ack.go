package consume

import (
	"context"
	"slices"
	"sort"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// group is the receipts of one claim.
type group struct {
	m     *topics.Map
	sub   *record.Subscription
	seg   *record.Segment
	claim queue.ClaimID
	// leaf names the record of the cursor that has the claim, and held is what that leaf had of it.
	leaf     string
	held     record.Claim
	receipts []queue.Receipt
	// places are where the receipts stand in the call.
	places []int
	// ranges are the receipts' offsets, joined.
	ranges []record.OffsetRange
	// unknown: the cursor does not have the claim.
	unknown bool
}

// update is an update of the group's claim that changes nothing yet.
func (g *group) update() record.AckUpdate {
	return record.AckUpdate{Subscription: g.sub.ID, Segment: g.seg.ID, Leaf: g.leaf, Claim: g.claim}
}

// key is that of the record that has the claim.
func (g *group) key() meta.Key { return g.update().Target() }

// action is an ack, release or extension of a group's messages. before is the cursor that it found, acted the offsets for
// which it succeeded.
type action func(ctx context.Context, g *group) (before *record.Cursor, acted []record.OffsetRange, err error)

// Ack ends claims: their messages are done. There is an error (or nil) for each receipt, in order. It is no
// error if a receipt's messages are done already, so an ack may be repeated. If the claim no longer holds one of
// its messages the receipt's error is CodeClaimLost, and the others of the call are acked. The cost is one update
// per claim, or less if calls meet.
//
// The second error is of the call as a whole: NotFound for topic or subscription, Invalid for a number
// of receipts outside 1 to queue.MaxReceipts.
func (s *Service) Ack(ctx context.Context, topic, subscription string, receipts []queue.Receipt) ([]error, error) {
	return s.eachClaim(ctx, topic, subscription, receipts, func(ctx context.Context, g *group) (*record.Cursor, []record.OffsetRange, error) {
		before, err := s.ackTogether(ctx, g)
		if err == nil {
			s.ended(g.m, g.sub)
		}
		return before, append(heldBy(before, g.claim), doneIn(before)...), err
	})
}

// ended wakes long polls: messages may have waited for those of their keys whose claim has ended, or for the limit of
// messages in flight.
func (s *Service) ended(m *topics.Map, sub *record.Subscription) {
	if sub.TracksKeys() || isSealed(m) || s.watch.full(sub.ID) {
		s.Hub.Signal(m.ID())
	}
}

// Extend makes claims end visibility from now, queue.MinVisibilityTimeout to
// queue.MaxVisibilityTimeout. Answers and errors are as for Ack, but messages that are done are CodeClaimLost.
func (s *Service) Extend(ctx context.Context, topic, subscription string, receipts []queue.Receipt, visibility time.Duration) ([]error, error) {
	if err := checkVisibility(visibility); err != nil {
		return nil, err
	}
	return s.extendTo(ctx, topic, subscription, receipts, s.Clock.Millis().Add(visibility))
}

func (s *Service) extendTo(ctx context.Context, topic, subscription string, receipts []queue.Receipt, until queue.Millis) ([]error, error) {
	return s.eachClaim(ctx, topic, subscription, receipts, func(ctx context.Context, g *group) (*record.Cursor, []record.OffsetRange, error) {
		u := g.update()
		u.Extend, u.Until = g.ranges, until
		at := until
		if !slices.ContainsFunc(g.held.Parts, func(p record.Part) bool { return p.Expires > until }) {
			at = 0 // nothing is due earlier than it was
		}
		before, _, err := s.apply(ctx, g.sub, u, at)
		return before, g.notTruncated(heldBy(before, g.claim)), err // tells a consumer to drop the purged messages that it holds
	})
}

// eachClaim groups receipts by claim and acts on several groups at a time.
func (s *Service) eachClaim(ctx context.Context, topic, subscription string, receipts []queue.Receipt, act action) ([]error, error) {
	if n := len(receipts); n < 1 || n > queue.MaxReceipts {
		return nil, queue.Invalid("receipts", queue.MaxReceipts, "must be 1 to %d, not %d", queue.MaxReceipts, n)
	}
	m, sub, err := s.subscription(ctx, topic, subscription)
	if err != nil {
		return nil, err
	}
	groups, errs, err := s.groups(ctx, m, sub, receipts)
	if err != nil {
		return nil, err
	}
	s.actAll(ctx, groups, errs, act)
	groups = slices.DeleteFunc(groups, func(g *group) bool { return !g.unknown })
	if len(groups) == 0 {
		return errs, nil
	}
	// A claim that the cursor does not have may have ended. Or another process has moved or recreated the subscription, and
	// the claim is under its new id: then the cursor under the old id says nothing about it.
	now, err := s.Topics.Reload(ctx, topic)
	if err == nil && now.Subscriptions[subscription] == nil {
		err = noSubscription(subscription)
	}
	if err != nil {
		for _, g := range groups {
			for _, place := range g.places {
				// What is done may be so because of this call: of a try whose answer was lost, or that the store's client sent twice.
				errs[place] = queue.Unsure(err, errs[place] == nil)
			}
		}
		return errs, nil
	}
	if moved := now.Subscriptions[subscription]; moved.ID != sub.ID {
		for _, g := range groups {
			g.m, g.sub = now, moved
		}
		s.actAll(ctx, groups, errs, act)
	}
	return errs, nil
}

// actAll acts on several groups at a time and enters the outcome for each receipt in errs.
func (s *Service) actAll(ctx context.Context, groups []*group, errs []error, act action) {
	each(len(groups), func(i int) {
		g := groups[i]
		before, acted, err := s.actOn(ctx, g, act)
		if err == nil {
			g.unknown = before == nil || before.Claims[g.claim].Attempt == 0
		}
		acted = union(acted)
		for j, place := range g.places {
			if errs[place] = err; err == nil && !covers(acted, &g.receipts[j]) {
				errs[place] = lost(&g.receipts[j])
			}
		}
	})
}

// covers reports whether ranges, which are joined, hold all messages of a receipt.
func covers(ranges []record.OffsetRange, r *queue.Receipt) bool {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].Hi > r.Lo })
	return i < len(ranges) && ranges[i].Lo <= r.Lo && ranges[i].Hi >= r.Hi
}

// groups sorts receipts by claim. A receipt of a segment that the topic does not have is lost.
func (s *Service) groups(ctx context.Context, m *topics.Map, sub *record.Subscription, receipts []queue.Receipt) ([]*group, []error, error) {
	type key struct {
		seg   queue.SegmentID
		claim queue.ClaimID
	}
	var groups []*group
	index := make(map[key]*group)
	errs := make([]error, len(receipts))
	m, _, err := m.ViewFor(ctx, sub)
	if err != nil {
		return nil, nil, err
	}
	reloaded := false
	for i, r := range receipts {
		if r.Lo >= r.Hi || r.Hi-r.Lo > queue.MaxClaimMessages || r.Hi > queue.MaxOffset+1 {
			errs[i] = queue.Invalid("receipts", nil, "not a receipt")
			continue
		}
		g := index[key{r.Segment, r.Claim}]
		if g == nil {
			seg, err := m.Find(ctx, r.Segment)
			if err == nil && seg == nil && !reloaded {
				// Another process may have known the segment first. One look is enough for all receipts.
				if m, err = s.Topics.Refresh(ctx, m); err == nil {
					seg, err = m.Find(ctx, r.Segment)
				}
				reloaded = true
			}
			if err != nil {
				return nil, nil, err
			}
			if seg == nil {
				errs[i] = lost(&r)
				continue
			}
			g = &group{m: m, sub: sub, seg: seg, claim: r.Claim}
			if n := len(receipts); i == 0 { // mostly all are of one claim
				g.receipts, g.places = make([]queue.Receipt, 0, n), make([]int, 0, n)
			}
			index[key{r.Segment, r.Claim}] = g
			groups = append(groups, g)
		}
		g.receipts, g.places = append(g.receipts, r), append(g.places, i)
		g.ranges = appendRange(g.ranges, record.OffsetRange{Lo: r.Lo, Hi: r.Hi})
	}
	for _, g := range groups {
		g.ranges = union(g.ranges)
	}
	return groups, errs, nil
}

func lost(r *queue.Receipt) error {
	return &queue.Error{
		Op: "settle claim", Subject: queue.MessageID{Segment: r.Segment, Offset: r.Lo}.String(),
		Kind: queue.KindConflict, Code: queue.CodeClaimLost,
		Message: "the claim no longer holds the message",
	}
}

// apply carries out an update of a claim and returns the cursor's record as it was before; nil if there was none. at
// is when the update makes something due, if that may be earlier than before, else 0. If the answer is lost the
// update is sent again: acks and extensions have the same effect twice, and a second release finds nothing to
// release. unknown says that an earlier try may have taken effect before the one that before is from.
func (s *Service) apply(ctx context.Context, sub *record.Subscription, u record.AckUpdate, at queue.Millis) (before *record.Cursor, unknown bool, err error) {
	for try := 0; ; try++ {
		res, err := s.announce(ctx, u, at)
		if err == nil {
			before, _ = res.Before.(*record.Cursor)
			after, _ := res.Item.Record.(*record.Cursor)
			s.tidy(ctx, sub, before, after)
			return before, unknown, nil
		}
		if refused, ok := meta.AsConditionFailed(err); ok {
			return cursorIn(refused), unknown, nil
		}
		unknown = unknown || queue.Is(err, queue.KindOutcomeUnknown)
		switch {
		case !queue.Retryable(err), queue.Is(err, queue.KindCanceled), try == maxTries, !pause(ctx, try):
			return nil, unknown, queue.Unsure(err, unknown)
		}
	}
}
