package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// piggybackedAcks are the receipts that a claim request acknowledges. done marks those that one of the claim's own
// updates has acknowledged.
type piggybackedAcks struct {
	receipts []queue.Receipt
	done     []bool
	// unconfirmed is set if a segment's owner may have acknowledged further receipts, or still may.
	unconfirmed bool
}

// newPiggybackedAcks returns nil if there are no receipts.
func newPiggybackedAcks(receipts []queue.Receipt) *piggybackedAcks {
	if len(receipts) == 0 {
		return nil
	}
	return &piggybackedAcks{receipts: receipts, done: make([]bool, len(receipts))}
}

// pending reports whether any receipt is still to be acknowledged.
func (a *piggybackedAcks) pending() bool { return slices.Contains(a.done, false) }

// pendingIn returns the positions of a segment's receipts that are still to be acknowledged. a may be nil.
func (a *piggybackedAcks) pendingIn(seg queue.SegmentID) (positions []int) {
	if a == nil {
		return nil
	}
	for i, r := range a.receipts {
		if r.Segment == seg && !a.done[i] {
			positions = append(positions, i)
		}
	}
	return positions
}

// startSegment returns the index of the segment at which a scan starts. That is a random one, except that a request
// with acks usually starts at their segment, where one update does both. It still starts at random now and then, so
// that no segment has to wait for another to become empty.
func (c *claimPass) startSegment(segs []*record.Segment) int {
	randomOneIn := 8
	if c.sub.Fair {
		randomOneIn = 2 // a flood keeps its segment full
	}
	if c.acks != nil && c.s.random(randomOneIn) > 0 {
		if i := slices.IndexFunc(segs, func(seg *record.Segment) bool { return seg.ID == c.acks.receipts[0].Segment }); i >= 0 {
			return i
		}
	}
	return c.s.random(len(segs))
}

// planAcks adds acks to the plan, for those receipts whose messages are in flight in the plan's record.
func (p *plan) planAcks(all []*piggybackedAcks) {
	remaining := make(map[queue.ClaimID]record.Claim)
	for _, acks := range all {
		for i, r := range acks.receipts {
			if r.Segment != p.seg.ID || acks.done[i] || r.Lo >= r.Hi {
				continue
			}
			claim, changed := remaining[r.Claim]
			if !changed {
				claim = p.cur.Claims[r.Claim]
			}
			done := record.OffsetRange{Lo: r.Lo, Hi: r.Hi}
			rest, held := claim.Without(done)
			if !held {
				continue
			}
			if !changed {
				p.update.Drop = append(p.update.Drop, claim)
			}
			remaining[r.Claim] = rest
			p.update.Done = append(p.update.Done, done)
			p.acked = append(p.acked, &acks.done[i])
			p.ackedMessages += done.Len()
		}
	}
	for _, dropped := range p.update.Drop {
		if rest := remaining[dropped.ID]; len(rest.Parts) > 0 {
			p.update.Add = append(p.update.Add, rest)
		}
	}
}

// acceptAcks marks the receipts that a written plan has acknowledged.
func (s *Service) acceptAcks(m *topics.Map, p *plan) {
	for _, done := range p.acked {
		*done = true
	}
	if len(p.acked) > 0 {
		s.Finished(p.sub, p.ackedMessages, 0)
		s.wakeBlockedPolls(m, p.sub)
	}
}

// finishAcks sends an ordinary ack for the receipts that the claim's updates did not cover, because the claim did not
// update their record or the record does not hold them. It returns an error, or nil, for each receipt of the request.
func (s *Service) finishAcks(ctx context.Context, req *claimRequest, acks *piggybackedAcks) []error {
	errs := make([]error, len(acks.receipts))
	var rest []queue.Receipt
	var positions []int
	for i, r := range acks.receipts {
		if !acks.done[i] {
			rest, positions = append(rest, r), append(positions, i)
		}
	}
	if len(rest) == 0 {
		return errs
	}
	results, err := s.Ack(ctx, req.topic, req.subscription, rest)
	for i, pos := range positions {
		errs[pos] = err
		if err == nil {
			errs[pos] = results[i]
		}
		errs[pos] = queue.Unsure(errs[pos], acks.unconfirmed)
	}
	return errs
}
