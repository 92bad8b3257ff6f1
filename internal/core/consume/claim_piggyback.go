package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// piggybackedAcks are the receipts that a claim request acknowledges. done marks those that one of the claim's own
// updates has acknowledged.
type piggybackedAcks struct {
	receipts []queue.Receipt
	done     []bool
	// unconfirmed is set if the topic's owner may have acknowledged further receipts, or still may.
	unconfirmed bool
}

// newPiggybackedAcks returns nil if there are no receipts.
func newPiggybackedAcks(receipts []queue.Receipt) *piggybackedAcks {
	if len(receipts) == 0 {
		return nil
	}
	return &piggybackedAcks{receipts: receipts, done: make([]bool, len(receipts))}
}

// newAckPlan returns a plan for a record of the set's cursor that will only acknowledge messages.
func (rs *receiptSet) newAckPlan(cur *record.Cursor) *plan {
	p := &plan{s: rs.s, sub: rs.sub, seg: rs.seg, cur: cur, update: cursors.EmptyUpdate(cur)}
	p.update.Wake = rs.wakeScope()
	return p
}

// planAcks adds acks to the plan, for those receipts whose messages are in flight in the plan's record.
func (p *plan) planAcks(all []*piggybackedAcks) {
	if p.sub.Policy().CountsOutcomes { // only an ordinary ack counts them
		return
	}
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

// hasAcksFor reports whether a record holds the message of a piggybacked receipt.
func (g *claimGroup) hasAcksFor(cur *record.Cursor) bool {
	for _, acks := range g.acks {
		for _, r := range acks.receipts {
			if cur.Claims[r.Claim].Holds(r.Lo) {
				return true
			}
		}
	}
	return false
}

// acceptAcks marks the receipts that a written plan has acknowledged.
func (p *plan) acceptAcks() {
	for _, done := range p.acked {
		*done = true
	}
	if len(p.acked) > 0 {
		p.s.Finished(p.sub, p.ackedMessages, 0)
	}
}

// acceptAcks is plan.acceptAcks for a plan of the group, whose record may be a leaf.
func (g *claimGroup) acceptAcks(p *plan) {
	p.acceptAcks()
	if chain := p.cur.Chain(); chain != "" && len(p.acked) > 0 {
		if g.unindexedAcks == nil {
			g.unindexedAcks = make(map[record.Chain][]*bool)
		}
		g.unindexedAcks[chain] = append(g.unindexedAcks[chain], p.acked...)
	}
}

// noteAckedDue raises ackedDue for a plan that has been written or staged.
func (g *claimGroup) noteAckedDue(p *plan) {
	if p.cur.Chain() == "" || len(p.acked) == 0 {
		return
	}
	for _, claim := range p.update.Drop {
		for _, part := range claim.Parts {
			g.ackedDue = max(g.ackedDue, g.sub.RedeliverAt(claim.Attempt, part))
		}
	}
}

// reopenUnindexedAcks leaves receipts to an ordinary ack if the group has acknowledged them, but has failed to make their chains
// due. That ack repairs the chains, or reports the failure.
func (g *claimGroup) reopenUnindexedAcks() {
	for _, flags := range g.unindexedAcks {
		for _, done := range flags {
			*done = false
		}
	}
}

// finishAcks sends an ordinary ack for the receipts that the claim's updates did not cover, because the claim did not
// update their record or the record does not hold them. It sets p.acked, and reports whether there were such receipts.
func (p *longPoll) finishAcks(ctx context.Context) bool {
	acks := p.acks
	if acks == nil {
		return false
	}
	errs := make([]error, len(acks.receipts))
	p.acks, p.acked = nil, errs
	var rest []queue.Receipt
	var positions []int
	for i, r := range acks.receipts {
		if !acks.done[i] {
			rest, positions = append(rest, r), append(positions, i)
		}
	}
	if len(rest) == 0 {
		return false
	}
	results, err := p.s.AckAtIssuers(ctx, p.req.topic, p.req.subscription, rest)
	for i, pos := range positions {
		errs[pos] = err
		if err == nil {
			errs[pos] = results[i]
		}
		errs[pos] = queue.Unsure(errs[pos], acks.unconfirmed)
	}
	return true
}
