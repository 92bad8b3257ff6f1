package consume

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxCoalescedClaims limits the requests that share one cursor update, so that none of them waits long for the others.
const maxCoalescedClaims = 1000

// claimWaiter is a request that is waiting for its turn at one segment's cursor.
type claimWaiter struct {
	pass *claimPass
	turn *segmentTurn
	err  error
}

// claimGroup is the requests that claim from one cursor together, and exists for as long as they hold that cursor's
// lock. The group reads and writes the cursor's records; each request's pass plans and keeps its own claims. A request
// that is alone forms a group of one.
type claimGroup struct {
	// MessagesLeft starts as the sum over all members and counts down. Only the members have byte budgets.
	progress
	members []*claimPass // in order of arrival
	// acks are the receipts that the group acknowledges in its updates.
	acks []*piggybackedAcks
	// unindexedAcks are the done flags of the receipts that were acknowledged in a chain which has not got its new LeafDue yet.
	// acceptAcks adds to it, and chainBatch.updateIndex removes from it.
	unindexedAcks map[record.Chain][]*bool

	// firstRequest is the request that arrived first. It decides whether the group claims in FIFO order.
	firstRequest *claimRequest
	// newMessagesFirst is set if every request excludes failed messages.
	newMessagesFirst bool
	// conflicts counts the updates that did not take effect because another process had changed the record.
	conflicts int
	// wastedUnits estimates the DynamoDB write units of those updates.
	wastedUnits int
	// triedDistribution is set once the group has attempted a distribution.
	triedDistribution bool
	// ackedDue is the latest time at which a message in a chain would have been redelivered without the group's ack.
	ackedDue queue.Millis
	// contested are the records of the last write that returned errTokensTaken.
	contested []meta.Key
	// wrote is set once a plan has been written.
	wrote bool
}

func newClaimGroup(waiters []*claimWaiter, acks []*piggybackedAcks) claimGroup {
	first := waiters[0].pass
	// A request that began after a truncation or purge must not get its messages through the map of one that began before.
	newest := slices.MaxFunc(waiters, func(a, b *claimWaiter) int { return cmp.Compare(a.pass.req.opened, b.pass.req.opened) }).pass
	g := claimGroup{progress: progress{s: first.s, m: newest.m, sub: newest.sub}, acks: acks, firstRequest: &first.req, newMessagesFirst: true}
	g.acceptsCached = !slices.ContainsFunc(waiters, func(w *claimWaiter) bool { return !w.pass.acceptsCached })
	g.splitTime, g.Skipped, g.drained = first.splitTime, first.Skipped, maps.Clone(newest.drained)
	for _, w := range waiters {
		g.members = append(g.members, w.pass)
		w.pass.IsolationState = w.pass.isolationBySegment[w.turn.seg.ID]
		if w.pass.acks != nil {
			g.acks = append(g.acks, w.pass.acks)
		}
		g.now, g.Skipped = max(g.now, w.pass.now), min(g.Skipped, w.pass.Skipped)
		g.MessagesLeft += w.pass.MessagesLeft
		g.newMessagesFirst = g.newMessagesFirst && w.pass.req.selector.ExcludesFailed()
	}
	orderByCallGroup(g.members)
	return g
}

// reportTo passes the group's findings and error on to its requests. turn has the cursor as the group has left it.
func (g *claimGroup) reportTo(waiters []*claimWaiter, turn *segmentTurn, err error) {
	first := waiters[0].pass
	first.unrecorded = append(first.unrecorded, g.unrecorded...)
	for _, w := range waiters {
		w.err = err
		c := w.pass
		c.now, c.Skipped = g.now, max(c.Skipped, g.Skipped)
		c.addFindings(g.findings)
		if g.drained[turn.seg.ID] {
			c.markDrained(turn.seg.ID)
		}
		if c.s.Handoff && len(c.claims) == 0 {
			c.noteEnd(turn)
		}
	}
}

func (g *claimGroup) fifo() bool { return g.firstRequest.isFIFO(g.sub) }

// plan plans the group's update of the record cur, which is nil if the cursor does not exist yet.
//
// The group first plans its members' acks, and then plans for each member from the record as the previous
// member leaves it. The result equals a series of separate updates, with every rule applied to each response, but it
// takes one write.
//
// If it planned once and divided the messages afterwards, limits per response, poison messages and ordered keys would each need
// special rules, and messages that fit no response would have to be released.
func (g *claimGroup) plan(ctx context.Context, a *recordAttempt, cur *record.Cursor) (*plan, error) {
	merged := &plan{
		Budget: g.Budget, s: g.s, sub: g.sub, seg: a.Segment, view: a.View, cur: cur, attempt: a,
		update: record.ClaimUpdate{Subscription: g.sub.ID, Segment: a.Segment.ID, Wake: g.sub.WakeScope(g.m.Topic)},
	}
	// cur becomes the record as it will be after everything planned so far. Applying an update copies the record, so the
	// latest one stays unapplied until another member needs the result.
	var unapplied *record.ClaimUpdate
	if cur != nil {
		merged.update.Leaf, merged.update.From, merged.update.To = cur.Leaf, cur.Next, cur.Next
		merged.planAcks(g.acks)
		if merged.hasChanges() {
			unapplied = &merged.update
		}
	}
	for _, member := range g.members {
		if member.Satisfied() || merged.MessagesLeft <= 0 {
			continue
		}
		if unapplied != nil {
			next, err := cursors.Preview(cur, unapplied)
			if err != nil {
				return nil, err
			}
			cur, unapplied = next, nil
		}
		member.now = g.now // the members plan one update, so they must agree on which claims have expired
		p, err := member.plan(ctx, a, cur, merged.MessagesLeft)
		if err != nil {
			if !merged.hasChanges() || errors.Is(err, claimplan.ErrDistribute) {
				return nil, err
			}
			g.fail(err)
			return merged, nil // the earlier members are still served
		}
		if merged.cur == nil {
			merged.cur = p.cur
			merged.update.Create, merged.update.From, merged.update.To = p.update.Create, p.update.From, p.update.From
		}
		merged.merge(p.findings)
		merged.scanTruncated = merged.scanTruncated || p.scanTruncated
		if !p.hasChanges() {
			if !member.NonEmpty && member.req.selector == nil && !member.needsSlots() {
				break // there is nothing for the later members either
			}
			continue
		}
		merged.shareClaim(p)
		unapplied = &p.update
		merged.addMember(p)
		merged.MessagesLeft -= member.MessagesLeft - p.MessagesLeft
		merged.Skipped += p.Skipped - member.Skipped
		if merged.SkipLimitReached() {
			break
		}
	}
	return merged, nil
}

// shareClaim adds the single message of a member's plan to an earlier member's claim that differs only in its messages,
// so that the cursor needs one entry for both. Sharing does not hinder the isolation of poison messages: expired claims
// are redelivered in smaller and smaller runs to find the message that fails, and a single message is as small as a run
// gets.
//
// A forwarded request shares only within its callGroup, whose tag lets the sender revert the claim.
func (p *plan) shareClaim(member *plan) {
	req := &member.pass.req
	if member.pass.s.separateClaims || req.tag != nil && req.group.Tag == 0 || len(member.claims) != 1 {
		return
	}
	own := &member.claims[0]
	if len(own.Claim.Parts) != 1 || own.Claim.Parts[0].Len() != 1 {
		return
	}
	if req.stayVisible {
		return // the earlier claim expired at once, and may have been taken over already
	}
	i := slices.IndexFunc(p.claims, func(other plannedClaim) bool {
		return other.shareable && other.groupTag == req.group.Tag && other.RevertTo == own.RevertTo &&
			other.Claim.Attempt == own.Claim.Attempt && other.Claim.Parts[0].Expires == own.Claim.Parts[0].Expires
	})
	own.shareable = true
	own.consumer, own.groupTag = req.consumer, req.group.Tag
	if i < 0 {
		return
	}
	earlier := p.claims[i].Claim
	shared := earlier.With(own.Claim.Parts[0])
	if first := p.claims[i].consumer; first != own.consumer && first != (record.ConsumerHash{}) {
		// An ID can name only one consumer, and separate claims would take more writes, so this claim names none.
		clear(shared.ID[:len(first)])
		p.claims[i].consumer = record.ConsumerHash{}
	}
	shared.ID = req.group.mark(shared.ID)
	if shared.ID != earlier.ID {
		p.renameClaim(earlier.ID, shared.ID)
	}
	added := slices.IndexFunc(member.update.Add, func(c record.Claim) bool { return c.ID == own.Claim.ID })
	member.update.Add[added], member.update.Drop = shared, append(member.update.Drop, earlier)
	p.claims[i].Claim, own.Claim.ID = shared, shared.ID
}

// renameClaim changes the ID under which the members that are already merged will deliver a claim.
func (p *plan) renameClaim(from, to queue.ClaimID) {
	for _, member := range p.members {
		for i := range member.claims {
			if claim := &member.claims[i].Claim; claim.ID == from {
				claim.ID = to
			}
		}
	}
}

// addMember appends a member's plan to p.
func (p *plan) addMember(member *plan) {
	p.update.Append(&member.update)
	p.members = append(p.members, member)
	for _, pc := range member.claims {
		if !slices.ContainsFunc(p.claims, func(other plannedClaim) bool { return other.Claim.ID == pc.Claim.ID }) {
			p.claims = append(p.claims, pc)
		}
	}
}

// accept hands the claims and acks of a plan that was written to the requests that they belong to. written is the record afterwards.
func (g *claimGroup) accept(p *plan, written *record.Cursor) {
	r := &p.attempt.result
	g.wrote, g.worked, r.wrote, r.progressed = true, true, true, true
	r.outgrown, p.cur = g.s.Cursors.Outgrew(g.sub, p.cur, written), written
	r.countedClaims += p.countDistributed()
	if written.Chain() != "" {
		r.ackedInChain += p.ackedMessages
	}
	r.scanTruncated = g.sub.TracksKeys() && p.scanTruncated // claimRecords repeats the scan; see scansAgain
	g.acceptClaims(p)
	g.acceptAcks(p)
}

// acceptClaims adds a plan's claims to the responses, and charges them to the budgets.
func (g *claimGroup) acceptClaims(p *plan) {
	g.charge(p)
	g.noteAckedDue(p)
	for _, member := range p.members {
		member.pass.accept(member)
	}
}

// scansAgain reports whether the group continues in the record that it has just written, because the scan stopped at one of
// its limits. With keys it leaves that to claimRecords, because blocked messages may first have to move to leaves.
func (g *claimGroup) scansAgain(p *plan) bool {
	return !g.sub.TracksKeys() && p.scanTruncated && g.MessagesLeft > 0 && !g.SkipLimitReached() && !p.attempt.Deadline.Passed()
}

// noteFindings records a plan's findings, and whether its records show a stale map or a drained segment.
func (g *claimGroup) noteFindings(p *plan) {
	g.addFindings(p.findings)
	r := &p.attempt.result
	r.scanned, r.scanIncomplete, r.progressed = true, p.scanTruncated && !p.atInFlightLimit, r.progressed || p.worked
	if p.cur != nil && p.cur.Leaves.End != 0 {
		g.incomplete = true // a claim reads only some of the leaves
	}
	if h := p.view.Head; h != nil && h.Sealed && p.seg.Sealed == 0 && !logview.IsSealed(g.m) {
		g.staleMap = true // the segment was split or merged after the map was read
	}
	if cursors.IsDrained(p.view.Head, p.cur) && !g.openedEarly(p.seg) {
		g.markDrained(p.seg.ID)
	}
}

// reservation is capacity that reserve has taken out of the budgets of a group and of each of its members.
type reservation struct {
	messages int
	members  []cursors.Budget
}

// reserve takes capacity for a number of messages out of the budget until unreserve is called. Each member holds back its
// proportion of them and half of its bytes, so that a response is divided in the same way whether or not it is coalesced.
func (g *claimGroup) reserve(messages int) reservation {
	r := reservation{messages: messages, members: make([]cursors.Budget, len(g.members))}
	g.MessagesLeft -= messages
	capacity := 0 // more than the group's budget under a rate limit
	for _, c := range g.members {
		capacity += c.MessagesLeft
	}
	for i, c := range g.members {
		held := cursors.Budget{MessagesLeft: messages * c.MessagesLeft / max(capacity, 1), BytesLeft: c.BytesLeft / 2}
		messages, capacity = messages-held.MessagesLeft, capacity-c.MessagesLeft
		c.MessagesLeft, c.BytesLeft = c.MessagesLeft-held.MessagesLeft, c.BytesLeft-held.BytesLeft
		r.members[i] = held
	}
	return r
}

// holdRestOfShares reserves each member's restOfShare, so that the leaves cannot use those bytes.
// A scan may charge a whole batch for one message, so the leaves could otherwise get most of a response.
func (g *claimGroup) holdRestOfShares() (r reservation) {
	for i, c := range g.members {
		if held := min(c.restOfShare, c.BytesLeft); held > 0 && !g.fifo() {
			if r.members == nil {
				r.members = make([]cursors.Budget, len(g.members))
			}
			r.members[i].BytesLeft = held
			c.BytesLeft -= held
		}
		c.restOfShare = 0
	}
	return r
}

func (g *claimGroup) unreserve(r reservation) {
	g.MessagesLeft += r.messages
	for i, held := range r.members {
		g.members[i].MessagesLeft += held.MessagesLeft
		g.members[i].BytesLeft += held.BytesLeft
	}
}

// Satisfied reports whether the group can take no more.
func (g *claimGroup) Satisfied() bool {
	return g.progress.Satisfied() || !slices.ContainsFunc(g.members, func(c *claimPass) bool { return !c.Satisfied() })
}
