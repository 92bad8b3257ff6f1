package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stay is how often, out of so many times, a claim begins with the segment of what it acknowledges: one update does for
// both there. It begins anywhere now and then, so that no segment waits for another one to be empty.
const stay = 8

// acks are the receipts that a claim acknowledges; done says which it has, in the update of a claim.
type acks struct {
	receipts []queue.Receipt
	done     []bool
}

func newAcks(receipts []queue.Receipt) (*acks, error) {
	switch n := len(receipts); {
	case n == 0:
		return nil, nil
	case n > queue.MaxClaimReceipts:
		return nil, queue.Invalid("ack", queue.MaxClaimReceipts, "must be at most %d receipts, not %d", queue.MaxClaimReceipts, n)
	}
	return &acks{receipts, make([]bool, len(receipts))}, nil
}

// ackRest acknowledges what no update of the claim has: there was none in that segment, or the claim does not hold it. It
// returns an error, or nil, for each receipt.
func (s *Service) ackRest(ctx context.Context, req *ClaimRequest, a *acks) []error {
	errs := make([]error, len(a.receipts))
	var rest []queue.Receipt
	var places []int
	for i, r := range a.receipts {
		if !a.done[i] {
			rest, places = append(rest, r), append(places, i)
		}
	}
	if len(rest) == 0 {
		return errs
	}
	each, err := s.Ack(ctx, req.Topic, req.Subscription, rest)
	for i, place := range places {
		if errs[place] = err; err == nil {
			errs[place] = each[i]
		}
	}
	return errs
}

// first is where a claim begins among segments.
func (c *call) first(segs []*record.Segment) int {
	times := stay
	if c.sub.Fair {
		times = 2 // a flood keeps its segment full
	}
	if c.acks != nil && c.s.random(times) > 0 {
		if i := slices.IndexFunc(segs, func(seg *record.Segment) bool { return seg.ID == c.acks.receipts[0].Segment }); i >= 0 {
			return i
		}
	}
	return c.s.random(len(segs))
}

// planAcks plans the end of what the members acknowledge, as far as it is in flight in the cursor.
func (p *plan) planAcks() {
	if p.cur == nil {
		return
	}
	claims := make(map[queue.ClaimID]record.Claim)
	for _, m := range p.c.members {
		if m.acks == nil {
			continue
		}
		for i, r := range m.acks.receipts {
			if r.Segment != p.seg.ID || m.acks.done[i] || r.Lo >= r.Hi {
				continue
			}
			claim, touched := claims[r.Claim]
			if !touched {
				claim = p.cur.Claims[r.Claim]
			}
			done := record.OffsetRange{Lo: r.Lo, Hi: r.Hi}
			rest, held := claim.Without(done)
			if !held {
				continue
			}
			if !touched {
				p.update.Drop = append(p.update.Drop, claim)
			}
			claims[r.Claim] = rest
			p.update.Done = append(p.update.Done, done)
			p.acked = append(p.acked, &m.acks.done[i])
			p.ackedMessages += done.Len()
		}
	}
	for _, old := range p.update.Drop {
		if rest := claims[old.ID]; len(rest.Parts) > 0 {
			p.update.Add = append(p.update.Add, rest)
		}
	}
}
