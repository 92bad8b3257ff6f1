package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// plan is an update of one cursor record, with the claims that it creates: a request's claimplan.Plan, or several of those and acks.
type plan struct {
	// Budget is the capacity that remains once the plan is written.
	cursors.Budget
	// pass is the request that the plan is for. It is nil in a group's plan, which has members instead.
	pass *claimPass
	s    *Service
	sub  *record.Subscription
	seg  *record.Segment
	view *logview.View
	cur  *record.Cursor
	// attempt is the one that the plan belongs to. It makes a new plan after each conflict.
	attempt *recordAttempt

	update record.ClaimUpdate
	claims []plannedClaim
	// members are the plans that a group's plan was merged from.
	members []*plan
	// acked points to the done flags of the piggybacked receipts that the update acknowledges, and ackedMessages counts
	// their messages.
	acked         []*bool
	ackedMessages int

	// buckets are the token buckets of a write that has failed.
	buckets []meta.Key

	findings
	// These are as in claimplan.Plan.
	skipsUnreached, scanTruncated, outOfBytes bool
}

// plannedClaim is a claim, written or about to be, with the state of its delivery.
type plannedClaim struct {
	claimplan.NewClaim
	m   *catalog.Map
	sub *record.Subscription
	seg *record.Segment
	// undelivered are retries for the messages that could not be delivered.
	undelivered []record.Retry
	// progress has what earlier attempts of a job queue's jobs have reported.
	progress map[queue.Offset][]byte
	// shareable is set if each of the claim's messages goes to a different response; see shareClaim.
	shareable bool
	// consumer is the hash in the ID of a shareable claim, or zero if it has none.
	consumer record.ConsumerHash
	// groupTag is that of the requests which may share the claim.
	groupTag uint32
}

// cut removes the messages in the given ranges from the claim, and returns them as a claim without runs.
func (pc *plannedClaim) cut(ranges []record.OffsetRange) plannedClaim {
	removed := *pc
	removed.Runs, removed.Claim.Parts = nil, nil
	for _, part := range pc.Claim.Parts {
		for _, r := range rangeset.Intersect([]record.OffsetRange{part.OffsetRange}, ranges) {
			removed.Claim.Parts = append(removed.Claim.Parts, part.WithRange(r))
			pc.Claim, _ = pc.Claim.Without(r)
		}
	}
	var kept []logview.Run
	for _, run := range pc.Runs {
		for _, r := range rangeset.Subtract([]record.OffsetRange{run.OffsetRange}, ranges) {
			part := run
			part.OffsetRange = r
			if run.Keys != nil {
				part.Keys = run.Keys[r.Lo-run.Lo : r.Hi-run.Lo]
			}
			kept = append(kept, part)
		}
	}
	pc.Runs = kept
	return removed
}

// plan plans the request's claim of at most limit messages from the record cur, which is nil if the cursor does not exist yet.
func (c *claimPass) plan(ctx context.Context, a *recordAttempt, cur *record.Cursor, limit int) (*plan, error) {
	req := &c.req
	in := claimplan.Input{
		Cursors: c.s.Cursors, Map: c.m, Subscription: c.sub, Now: c.now, Pass: c,
		Source: &a.Source, Record: cur, InFlightElsewhere: a.inFlightOutside(cur), Budget: c.Budget,
		Visibility: req.visibilityTimeout(c.sub), Consumer: req.consumer, Tag: req.tag[:min(len(req.tag), claimTagBytes)],
		HandOver: req.handOver, Selector: req.selector, FIFO: req.isFIFO(c.sub), JumpsBacklog: req.jumpsBacklog(c.sub),
		HasAcks: c.acks != nil, Distributes: c.distributes, Lookahead: c.lookahead,
	}
	in.Budget.MessagesLeft = min(c.MessagesLeft, limit)
	if req.freeSlots != nil {
		in.FreeSlots = new(*req.freeSlots - (req.limits.MessagesLeft - c.MessagesLeft))
	}
	made, notes, err := claimplan.Make(ctx, in)
	c.metLastAttempt = c.metLastAttempt || notes.MetLastAttempt
	a.result.addNotes(notes)
	if err != nil {
		return nil, err
	}
	p := &plan{
		Budget: made.Budget, pass: c, s: c.s, sub: c.sub, seg: a.Segment, view: a.View, cur: cmp.Or(cur, made.Update.Create), attempt: a,
		findings: findings{nextDue: made.NextDue, incomplete: made.Incomplete, atInFlightLimit: made.AtInFlightLimit, worked: made.CachedKeys},
		update:   made.Update, skipsUnreached: made.SkipsUnreached, scanTruncated: made.ScanTruncated, outOfBytes: made.OutOfBytes,
	}
	p.MessagesLeft += c.MessagesLeft - in.Budget.MessagesLeft
	for i := range made.Claims {
		p.claims = append(p.claims, plannedClaim{NewClaim: made.Claims[i], m: c.m, sub: c.sub, seg: a.Segment})
	}
	if req.drainOnly && len(p.claims) > 0 {
		return nil, p.whyDrainStops(ctx)
	}
	return p, nil
}

// NeedsOtherResponse reports whether d must go to another response, because this one already has a piece of the same
// expired claim or, if the request leaves messages visible, the same messages.
func (c *claimPass) NeedsOtherResponse(seg *record.Segment, d *cursors.DueEntry) bool {
	if d.Claim != nil && c.takenOver[d.Claim.ID] && !d.KeepWhole {
		return true
	}
	return c.req.stayVisible && slices.ContainsFunc(c.claims, func(pc plannedClaim) bool {
		return pc.seg.ID == seg.ID && rangeset.CountOverlap(pc.Claim.Parts, d.Ranges) > 0
	})
}

// stampLastClaim makes the update record the time of the claim, if it is an update of the first record that takes or
// skips messages. Claims from leaves reach the first record through LeafClaims.
func (p *plan) stampLastClaim(now queue.Millis) {
	if !p.attempt.result.wrote { // otherwise an earlier update has added them
		p.update.LeafClaims = p.attempt.leafClaims
	}
	if u := &p.update; u.Leaf == "" && (len(p.claims) > 0 || u.From != u.To || u.LeafClaims > 0) {
		u.ClaimedAt = now
	}
}

// hasChanges reports whether there is anything to write.
func (p *plan) hasChanges() bool {
	return p.update.From != p.update.To || len(p.update.Drop)+len(p.update.DropRetries) > 0 || p.update.LeafClaims > 0
}

// appliedIn reports whether cur holds the plan's claims, which proves that its update took effect.
func (p *plan) appliedIn(cur *record.Cursor) bool {
	if cur == nil {
		return false
	}
	for i := range p.claims {
		if stored, ok := cur.Claims[p.claims[i].Claim.ID]; !ok || !stored.Same(p.claims[i].Claim) {
			return false
		}
	}
	return len(p.claims) > 0 // an update without claims leaves no proof, and planning it again does no harm
}

// FindFloods returns the messages of r that a fair claim would defer. It is for an operator's action that moves a cursor past them. first is
// the cursor's first record.
func (s *Service) FindFloods(
	ctx context.Context, sub *record.Subscription, v *logview.View, first *record.Cursor, r record.OffsetRange,
) ([]record.OffsetRange, error) {
	cur := *first
	cur.Next = r.Lo
	return claimplan.FindFloods(ctx, claimplan.Input{
		Cursors: s.Cursors, Subscription: sub, Now: s.Clock.Millis(),
		Source: &claimplan.Source{View: v}, Record: &cur, Budget: cursors.Budget{MessagesLeft: r.Len()},
	}, r.Hi)
}
