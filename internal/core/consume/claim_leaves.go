package consume

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file claims from a cursor that has outgrown one record. Its unfinished messages are then in leaves, and LeafDue records
// index the leaves by the time at which they are due, so that a claim need not read them all.

const (
	// maxDuePages limits the pages of LeafDue records that one search reads.
	maxDuePages = 64
	// slowCount is how long counting the messages in a cursor's leaves may take before it is done less often.
	slowCount = 50 * time.Millisecond
	// minCountedLeaves is how many leaves a claim counts even after its deadline.
	minCountedLeaves = 1000
)

// leafSearch is the part of a segmentTurn that concerns the cursor's leaves. Only the functions that visit leaves write it. If a
// chainBatch is discarded, it restores the three counts.
type leafSearch struct {
	// inFlightElsewhere counts the messages in flight in the leaves. inFlightInLeaves provides it, and claimFromLeafWith and
	// claimFirstRecord add to it.
	inFlightElsewhere int
	// leafClaims counts the messages claimed from leaves that the first record's LeafClaims does not include yet. claimFromLeafWith
	// adds to it, and an update of the first record clears it.
	leafClaims uint64
	// emptyLeaves counts the leaves that were due but yielded nothing for this response. claimDueLeaf and claimChain add to it.
	emptyLeaves int
	// claimLeavesBeforeFirstRecord sets these for its search: firstRecordWaits if that record has a share of the response, and
	// firstRecordCompetes if it has messages that need more than a share. yieldToFirstRecord clears the latter.
	firstRecordWaits, firstRecordCompetes bool
	// leavesWait is set there if due leaves have yielded to the first record. claimShareOfFirstRecord clears it.
	leavesWait bool
	// searchStopped is set by searchTimer if that search runs out of time.
	searchStopped bool
	// retriesOnly is set by claimDueLeaves while it searches only the leaves that have redeliveries.
	retriesOnly bool
	// lostChains counts the due chains that another claim has just served. leavesEntryToOthers adds to it.
	lostChains int
	// visitedAckedChains is set by addAckedChains.
	visitedAckedChains bool
}

// claimLeaves splits the cursor's first record if it is too large, and claims what is due in the leaves. If share is
// set, it reserves part of the response for the first record, and more then reports that the leaves may have further
// messages due.
func (g *claimGroup) claimLeaves(ctx context.Context, turn *segmentTurn, share bool) (more bool, err error) {
	if turn.first == nil {
		return false, nil
	}
	s, id := g.s, cursorID{g.sub.ID, turn.seg.ID}
	if !g.splitsAfterClaim(turn) {
		err = g.splitFirstRecord(ctx, turn)
	}
	if err != nil || turn.first.Leaves.End == 0 {
		return false, err
	}
	s.cache.noteLeaves(id, turn.first.Leaves)
	if turn.inFlightElsewhere, err = g.inFlightInLeaves(ctx, turn); err != nil {
		return false, err
	}
	if span := g.firstRequest.selector.Span(); span != nil {
		return false, g.claimSpanFromLeaves(ctx, turn, span.OffsetRange)
	}
	hasNew, err := claimplan.HasNewMessages(ctx, turn.view, turn.first)
	if err != nil {
		return false, err
	}
	if share && g.newMessagesFirst {
		return true, nil // leaves hold mostly retries, so the first record goes first
	}
	if !share || g.sparesFirstRecord(turn) {
		return false, g.claimDueLeaves(ctx, turn)
	}
	return g.claimLeavesBeforeFirstRecord(ctx, turn, hasNew)
}

// claimLeavesBeforeFirstRecord claims from the leaves, but lets them starve no message of the first record. more reports that the leaves
// may have further messages due.
func (g *claimGroup) claimLeavesBeforeFirstRecord(ctx context.Context, turn *segmentTurn, hasNew bool) (more bool, err error) {
	due, _ := cursors.DueEntries(g.sub, turn.first, g.now)
	entitled := 0 // to a share of this response
	if hasNew {
		entitled = claimplan.MaxNewMessages(turn.view, turn.first)
	}
	for i := 0; i < len(due) && (g.sub.Fair || g.sub.RateLimitPerKey.IsSet()); i++ {
		entitled += due[i].Count
	}
	shares := hasNew || entitled > 0
	if shares && g.fifo() {
		// Half a response each would break up groups. The first record goes first, unless it kept the leaves out of this process's
		// last response. A function may not have seen that one.
		leavesFirst := g.s.cache.leavesFirst.Remove(cursorID{g.sub.ID, turn.seg.ID})
		if leavesFirst || g.s.TuneForDynamoDB && g.members[0].Reorders("leaves first", turn.seg.ID) {
			return false, g.claimDueLeaves(ctx, turn)
		}
		return true, nil
	}
	if hasNew && g.leavesYieldToNew(ctx, turn) {
		return true, nil
	}
	if shares {
		reserved := g.reserve(min(g.members[0].Share("leaf or first record", turn.seg.ID, g.MessagesLeft, true), entitled))
		defer g.unreserve(reserved)
		if g.s.TuneForDynamoDB && g.Satisfied() {
			return true, nil // reading the index would only give other processes time to change the first record
		}
	}
	turn.firstRecordWaits, turn.searchStopped = shares, false
	turn.firstRecordCompetes = len(due) > 0 || hasNew && g.sub.RateLimitPerKey.IsSet()
	err = g.claimDueLeaves(ctx, turn)
	turn.firstRecordWaits, turn.firstRecordCompetes = false, false
	if errors.Is(err, errLeavesYield) {
		turn.leavesWait = !g.fifo()
		return true, nil
	}
	return shares && (g.Satisfied() || turn.searchStopped), err
}

// claimShareOfFirstRecord claims from the first record. Leaves that have yielded their place to it keep their half of the response.
func (g *claimGroup) claimShareOfFirstRecord(ctx context.Context, turn *segmentTurn) error {
	if turn.leavesWait {
		turn.leavesWait = false
		defer g.unreserve(g.reserve(g.MessagesLeft / 2))
		defer func() {
			if len(g.members) > 1 && g.Satisfied() { // the leaves may have too little for the members that were held back
				g.leaveUnfinished()
			}
		}()
	}
	a := turn.attemptOnFirstRecord()
	a.MaySort = g.maySort(turn.first)
	return g.claimFirstRecord(ctx, turn, a)
}

// returnToLeaves follows the claim from the cursor's first record. It claims from the leaves again if the first record did not
// use the capacity that was reserved for it, or if a FIFO claim has just moved groups to leaves. done means that the
// segment needs no further scan.
func (g *claimGroup) returnToLeaves(ctx context.Context, turn *segmentTurn, leavesHaveMore bool) (done bool, err error) {
	defer g.unreserve(g.holdRestOfShares())
	won := g.wrote && g.s.Cursors.WaitsForActiveKeys(g.sub) || turn.outgrown && (!g.sub.TracksKeys() || g.competesForChains()) // see splitsAfterClaim
	if won {
		g.s.Cursors.ChainStragglers(ctx, g.sub, &turn.shared.SharedLeaves, 1)
	}
	turn.contested = g.sub.Fair && g.s.Cursors.LargeRecords && (g.wrote && g.Satisfied() || leavesHaveMore)
	if won || (turn.scanTruncated || turn.contested) && cursors.RoundRobin(g.sub) && !turn.deadline.Passed() {
		// Split now, while this process has cached the keys of the messages that it skipped.
		if err := g.splitFirstRecord(ctx, turn); err != nil {
			return true, err
		}
	}
	if g.fifo() && leavesHaveMore {
		full := g.Satisfied()
		defer func() {
			if full || turn.emptyLeaves > 0 { // the leaves got nothing, or had a message that did not fit, and must not starve
				g.s.cache.leavesFirst.Add(cursorID{g.sub.ID, turn.seg.ID}, struct{}{})
			}
		}()
	}
	if movedGroups := g.fifo() && turn.scanTruncated; !leavesHaveMore && !movedGroups || g.Satisfied() {
		return false, nil
	}
	if _, err := g.claimLeaves(ctx, turn, false); err != nil {
		return true, err
	}
	err = g.s.flushLeafClaims(ctx, turn)
	return err != nil || !g.fifo(), err
}

// claimDueLeaves claims from one leaf after another, starting with the one that has been due the longest.
func (g *claimGroup) claimDueLeaves(ctx context.Context, turn *segmentTurn) error {
	q := record.LeavesDue(g.sub.ID, turn.seg.ID)
	q.Limit = cursors.MaxDueLeaves
	if g.sharesChains(turn) && cursors.DistributionOf(turn.first, g.now) != record.DistributionWritten {
		q.Limit = dueLeavesPerReadUnit
	}
	if cursors.FairWithoutChains(g.sub) { // redeliveries go before deferred floods, except that those sometimes get half
		if g.members[0].Reorders("floods first", turn.seg.ID) {
			floods, reserved := q, g.reserve(g.MessagesLeft/2)
			floods.To = cursors.AfterDeferredLeaves()
			err := g.searchLeafIndex(ctx, turn, floods)
			g.unreserve(reserved)
			if err != nil || g.Satisfied() {
				return err
			}
		}
		redeliveries := q
		redeliveries.From, turn.retriesOnly = cursors.AfterDeferredLeaves(), true
		err := g.searchLeafIndex(ctx, turn, redeliveries)
		turn.retriesOnly = false
		if err != nil || g.Satisfied() {
			return err
		}
	}
	return g.searchLeafIndex(ctx, turn, q)
}

// dueLeaf is a leaf to claim from, with the LeafDue records that point to it.
type dueLeaf struct {
	first *record.LeafDue
	items []meta.Item
	// nextAt is the time of the entry that waits behind first, or 0 if none is due.
	nextAt queue.Millis
	leaf   *record.Cursor // nil if it has been deleted
	err    error
}

func (d *dueLeaf) chain() record.Chain { return (&record.Cursor{Leaf: d.first.Leaf}).Chain() }

// searchLeafIndex claims from the leaves that the LeafDue records in q point to.
func (g *claimGroup) searchLeafIndex(ctx context.Context, turn *segmentTurn, q meta.Range) error {
	for failures := 0; ; failures++ {
		b := &chainBatch{g: g, turn: turn, maxLeaves: g.batchSize(failures)}
		err := g.visitDueLeaves(ctx, turn, q, b)
		// The chains before one that has failed are still served.
		if err = cmp.Or(err, b.flush(ctx)); !errors.Is(err, errBatchDiscarded) {
			return err
		}
	}
}

// visitDueLeaves is one attempt of searchLeafIndex. The caller must flush b.
func (g *claimGroup) visitDueLeaves(ctx context.Context, turn *segmentTurn, q meta.Range, b *chainBatch) error {
	s := g.s
	q.IncludeDamaged = true
	timer := g.newSearchTimer(turn)
	for range maxDuePages {
		page, err := s.Meta.Query(ctx, q)
		if err != nil {
			return err
		}
		due, sawFuture := g.dueLeavesIn(page.Items)
		b.backlogged = page.More && !sawFuture
		g.crowdedIndex = g.crowdedIndex || page.More && sawFuture && g.sharesChains(turn)
		if last := len(due) - 1; last >= 0 && b.backlogged {
			due[last].nextAt = due[last].first.At // the next page may have a leaf that has been due for as long
		}
		if g.needsRefill(ctx, turn, due) {
			return claimplan.ErrDistribute
		}
		if len(due) > 0 {
			if err := g.yieldToFirstRecord(turn); err != nil {
				return err
			}
		}
		b.shuffle(due)
		if len(page.Items) > 0 {
			due = g.addAckedChains(ctx, turn, due)
		}
		if all := record.LeavesDue(g.sub.ID, turn.seg.ID); len(due) == 0 && q.From == all.From && q.To == all.To {
			return g.pruneLeafIndex(ctx, turn, page.Items)
		}
		due = slices.DeleteFunc(due, func(d *dueLeaf) bool { return b.hasVisited(d.chain()) })
		// Read the leaves in waves that grow while the response has capacity. A leaf that was read early is more likely to be taken by others.
		maxWidth := parallel.Limit
		if g.sharesChains(turn) && len(due) > 0 && due[0].chain() != "" {
			maxWidth = 1
		}
		for width := 1; len(due) > 0 && (!s.TuneForDynamoDB || !g.Satisfied()); width = min(2*width, maxWidth) {
			wave := due[:min(width, len(due))]
			due = due[len(wave):]
			parallel.For(len(wave), func(i int) { wave[i].leaf, wave[i].err = s.Cursors.QueryLeaf(ctx, wave[i].first.First()) })
			if err := b.readBuckets(ctx, wave); err != nil {
				return err
			}
			for _, d := range wave {
				if g.Satisfied() || turn.emptyLeaves >= cursors.MaxDueLeaves || timer.stopsSearch() {
					return nil
				}
				if _, damaged := meta.AsDamaged(d.err); damaged {
					g.fail(d.err) // the other leaves do not depend on this one
					continue
				}
				if d.err != nil {
					return d.err
				}
				if err := g.claimDueLeaf(ctx, turn, d, b); err != nil {
					return err
				}
				timer.noteVisit()
			}
			if turn.lostChains >= maxLostChains { // other claims are ahead on this page, so only the chains of the acks remain
				due = slices.DeleteFunc(due, func(d *dueLeaf) bool { return len(d.items) > 0 })
			}
		}
		if turn.lostChains >= maxLostChains {
			q.Limit = g.leavePageToOthers(turn, q.Limit, b.backlogged)
		}
		if sawFuture || !page.More || g.Satisfied() || turn.emptyLeaves >= cursors.MaxDueLeaves {
			return nil
		}
		// The whole page was due, and the next may be too. Many LeafDue records are stale and yield nothing.
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
	}
	return nil
}

// dueLeavesIn groups LeafDue records, which are in time order, by leaf. It stops at the first one that is not due yet,
// and then sets sawFuture.
func (g *claimGroup) dueLeavesIn(items []meta.Item) (due []*dueLeaf, sawFuture bool) {
	for _, item := range items {
		entry, ok := item.Record.(*record.LeafDue)
		if !ok {
			continue
		}
		if entry.At > g.now {
			g.noteDue(entry.At)
			return due, true
		}
		i := slices.IndexFunc(due, func(d *dueLeaf) bool { return d.first.Leaf == entry.Leaf })
		if i < 0 {
			i = len(due)
			if i > 0 {
				due[i-1].nextAt = entry.At
			}
			due = append(due, &dueLeaf{first: entry})
		}
		due[i].items = append(due[i].items, item)
	}
	return due, false
}

// claimDueLeaf claims from a leaf. It replaces the LeafDue records that led there if nothing in it is due afterwards, or if
// other leaves have then been due for longer.
func (g *claimGroup) claimDueLeaf(ctx context.Context, turn *segmentTurn, d *dueLeaf, b *chainBatch) error {
	g.s.Cursors.ForgetChain(g.sub.ID, turn.seg.ID, d.chain())
	if due := b.dueAfterEntries(d); due != 0 {
		return b.moveChain(ctx, d, due)
	}
	if len(d.items) == 0 && (d.leaf == nil || !g.hasAcksFor(d.leaf) && g.sub.OrderedByKey()) {
		return nil // only an ack has led here, and its message is elsewhere
	}
	// claimChain also handles the chains that other segments block, and indexes what piggybacked acks unblock.
	mayBeBlocked := g.sub.Kept != nil || g.openedEarly(turn.seg)
	if d.chain() != "" && (cursors.RoundRobin(g.sub) || g.ownsChains() || mayBeBlocked || d.leaf != nil && g.hasAcksFor(d.leaf)) {
		return b.claimChain(ctx, d)
	}
	if err := b.writeClaims(ctx); err != nil { // otherwise this leaf's update would take the tokens of the staged claims
		return err
	}
	s, wanted, conflicts, threshold := g.s, g.MessagesLeft, g.conflicts, g.renewalThreshold(turn, d)
	r := attemptResult{cur: d.leaf}
	if !turn.retriesOnly || d.leaf == nil || g.hasDueRedeliveries(d.leaf) { // a stale entry must not let a flood overtake later redeliveries
		var err error
		if r, err = g.claimFromLeafWith(ctx, turn, d.leaf, 0, g.claimRecord); err != nil {
			return err
		}
	}
	leaf := r.cur
	if leaf == nil && g.leavesEntryToOthers(ctx, turn, d, false) {
		turn.emptyLeaves++
		return nil
	}
	if leaf == nil || leaf.Due(g.sub) == 0 {
		if last, err := s.Cursors.PruneLeaf(ctx, d.first.Subscription, d.first.Segment, d.chain(), leaf); err != nil || !last {
			return err
		}
		g.noteDrainProgress(turn)
		return g.leaveIndex(ctx, d)
	}
	at := leaf.Due(g.sub)
	if turn.retriesOnly {
		at = cursors.RedeliveriesDue(g.sub, leaf)
	}
	if at <= g.now && turn.allowance.LimitsKeys() && g.MessagesLeft == wanted && r.rateDue != 0 {
		at = r.rateDue // the leaf is older than the limit, and its keys have no tokens
	}
	overtaken := d.nextAt != 0 && at > d.nextAt && wanted-g.MessagesLeft >= threshold
	if at != 0 && at <= g.now && !overtaken && !turn.precedesDistribution(d.first, at) { // still due, so its LeafDue records stay
		if g.MessagesLeft == wanted {
			turn.emptyLeaves++
		}
		return nil
	}
	if g.MessagesLeft == wanted && g.leavesEntryToOthers(ctx, turn, d, g.conflicts > conflicts) {
		turn.emptyLeaves++
		return nil
	}
	if g.MessagesLeft == wanted && g.leavesRenewalToOthers(turn, d, leaf) {
		turn.emptyLeaves += cursors.MaxDueLeaves / maxServedByOthers
		return nil
	}
	// The old records keep the leaf in the index until the new one is stored.
	if _, err := s.Meta.Apply(ctx, s.Cursors.PutLeafDue(leaf, max(at, 1))); err != nil {
		return err
	}
	return g.leaveIndex(ctx, d)
}

// claimFromLeaf claims from a leaf and returns its new state. A nil leaf, as argument or result, is one that has been
// deleted. ahead counts the unfinished messages of the leaf's key that precede it.
func (g *claimGroup) claimFromLeaf(ctx context.Context, turn *segmentTurn, leaf *record.Cursor, ahead int) (*record.Cursor, error) {
	r, err := g.claimFromLeafWith(ctx, turn, leaf, ahead, g.claimRecord)
	return r.cur, err
}

// claimFromLeafWith makes an attempt on a leaf, with claimRecord or a function in its place, and adds the result to the turn.
func (g *claimGroup) claimFromLeafWith(
	ctx context.Context, turn *segmentTurn, leaf *record.Cursor, ahead int, claim func(context.Context, *recordAttempt) (attemptResult, error),
) (attemptResult, error) {
	if leaf == nil || leaf.Due(g.sub) == 0 {
		return attemptResult{cur: leaf}, nil
	}
	wanted := g.MessagesLeft
	elsewhere := turn.inFlightElsewhere + cursors.CountAgainstLimit(g.sub, turn.first, g.now) - cursors.CountAgainstLimit(g.sub, leaf, g.now)
	a := &recordAttempt{
		Segment: turn.seg, View: turn.view, cur: leaf, Allowance: turn.allowance, inFlightElsewhere: elsewhere, Ahead: ahead,
		KnowsKey: g.sharesChains(turn) || g.ownsChains(),
	}
	if cursors.IsShared(g.sub, leaf) && !g.sub.OrderedByKey() { // the limit may have been lowered
		a.First, a.Ancestors, a.Shared = turn.first, turn.ancestors, &turn.shared
	}
	r, err := claim(ctx, a)
	turn.expired = append(turn.expired, r.expired...)
	if errors.Is(err, claimplan.ErrDistribute) {
		turn.contended = r.cur
	}
	if err != nil {
		return attemptResult{}, err
	}
	claimed := wanted - g.MessagesLeft
	if g.sub.Policy().LongClaims && g.sub.TracksKeys() && (r.cur == nil || unfinishedIn(r.cur) < unfinishedIn(leaf)) {
		// Expired messages or dead letters have left the leaf. They may have blocked their key in the scan of the first record, and the
		// dispatcher would not claim again before the next tick.
		g.leaveUnfinished()
	}
	turn.inFlightElsewhere += claimed
	turn.leafClaims += uint64(g.leafClaimsToAdd(turn, claimed, r.countedClaims, r.ackedInChain))
	leaf = r.cur
	// A leaf that holds a deferred flood can collect any number of claims, even after fairness has been turned off.
	// Probes cut a leaf's retries into pieces, and since that happens at the claim, no release sees the leaf grow.
	if leaf != nil && leaf.Chain() == "" && (g.sub.Fair || g.firstRequest.selector != nil || len(leaf.Claims) > cursors.MaxClaimsPerRecord) &&
		leaf.EstimatedSize() > 2*g.s.MaxCursorBytes {
		r.cur = g.s.Cursors.SplitByOffset(ctx, g.sub, leaf)
	}
	return r, nil
}

func unfinishedIn(leaf *record.Cursor) int { return rangeset.Len(cursors.UnfinishedIn(leaf)) }

// flushLeafClaims adds the messages claimed from leaves to the first record's LeafClaims, when no other update will.
func (s *Service) flushLeafClaims(ctx context.Context, turn *segmentTurn) error {
	if turn.leafClaims == 0 {
		return nil
	}
	_, err := s.Meta.Apply(ctx, s.leafClaimsUpdate(turn))
	return err
}

func (s *Service) leafClaimsUpdate(turn *segmentTurn) record.ClaimUpdate {
	u := cursors.EmptyUpdate(turn.first)
	u.LeafClaims, u.ClaimedAt = turn.leafClaims, s.Clock.Millis()
	return u
}

// leafCount is a count of the messages in flight in a cursor's leaves.
type leafCount struct {
	messages int
	// distributed counts the messages that can be claimed without raising LeafClaims.
	distributed int
	// leafClaims is the cursor's LeafClaims at the time of the count.
	leafClaims uint64
	// notBefore delays the next count, if there are so many leaves that counting would take most of the time.
	notBefore time.Time
	// next is the count that is to replace this one, if a claim's deadline has interrupted it.
	next partialLeafCount
}

// partialLeafCount is a count of the leaves whose sort keys are below resumeAt. The zero value stands for no count.
type partialLeafCount struct {
	messages, distributed int
	leafClaims            uint64
	resumeAt              string
	took                  time.Duration
}

// inFlightInLeaves returns an upper bound of the messages in flight in a cursor's leaves: the last count plus
// everything claimed from leaves since. It counts again only if the bound could keep the claim from being filled.
func (g *claimGroup) inFlightInLeaves(ctx context.Context, turn *segmentTurn) (int, error) {
	s, cur := g.s, turn.first
	id := cursorID{cur.Subscription, cur.Segment}
	last, _ := s.cache.leafCounts.Get(id)
	began := s.Clock()
	if cur.InFlight()+last.bound(cur)+last.distributed+g.MessagesLeft <= g.sub.MaxInFlight || began.Before(last.notBefore) {
		return last.bound(cur) + last.distributed, nil
	}
	q, count := record.AllLeaves(cur.Subscription, cur.Segment), last.next
	if count.resumeAt == "" {
		count = partialLeafCount{leafClaims: cur.LeafClaims, resumeAt: q.From}
	}
	q.From = count.resumeAt
	leaves := 0
	for leaf, err := range meta.Records[*record.Cursor](ctx, cur.Leaves.In(s.Meta), q) {
		if err != nil {
			return 0, err
		}
		if leaves >= minCountedLeaves && turn.deadline.Passed() {
			count.resumeAt, count.took = leaf.Key().SK, count.took+s.Clock().Sub(began)
			last.next = count
			s.cache.leafCounts.Add(id, last)
			g.leaveUnfinished()
			return last.bound(cur) + last.distributed, nil
		}
		count.messages += cursors.CountLive(leaf, g.now)
		count.distributed += cursors.CountDistributed(leaf)
		leaves++
	}
	last = leafCount{messages: count.messages, distributed: count.distributed, leafClaims: count.leafClaims}
	// A reused count has to assume that all distributed messages are in flight, which must not keep them from being claimed.
	reusable := count.distributed == 0 || cur.InFlight()+count.messages+count.distributed+g.MessagesLeft <= g.sub.MaxInFlight
	if took := count.took + s.Clock().Sub(began); took > slowCount && reusable {
		last.notBefore = s.Clock().Add(10 * took) // counting then takes less than a tenth of the time
	}
	s.cache.leafCounts.Add(id, last)
	return last.bound(cur), nil
}

// bound adds the messages that were claimed from leaves since the count began. cur is the first record.
func (c leafCount) bound(cur *record.Cursor) int {
	return c.messages + int(max(cur.LeafClaims, c.leafClaims)-c.leafClaims)
}

// pruneLeafIndex cleans up after a cursor's leaves once none of them is due. notDue is the first page of its LeafDue
// records.
func (g *claimGroup) pruneLeafIndex(ctx context.Context, turn *segmentTurn, notDue []meta.Item) error {
	s, first := g.s, turn.first
	// Claims that wait for the segment to be drained should not have to wait for the LeafDue records of finished leaves.
	for len(notDue) > 0 {
		if h := turn.view.Head; h == nil || !h.Sealed || first.Committed < h.Next {
			return nil
		}
		if noneLeft, err := s.Cursors.PruneFinishedLeaves(ctx, g.sub, first); !noneLeft {
			return err
		}
		overtaken, err := s.deleteLeafDues(ctx, notDue)
		if err != nil {
			return err
		}
		g.noteDrainProgress(turn)
		if overtaken || turn.deadline.Passed() {
			return nil
		}
		q := record.LeavesDue(first.Subscription, first.Segment)
		q.Limit, q.IncludeDamaged = cursors.MaxDueLeaves, true
		page, err := s.Meta.Query(ctx, q)
		if err != nil || len(page.Items) > 0 && page.Items[0].Record.Key() == notDue[0].Record.Key() { // it has been put again
			return err
		}
		notDue = page.Items
	}
	if cursors.DistributionOf(first, s.Clock.Millis()) == record.DistributionBegun {
		return nil
	}
	// Without any LeafDue, everything that was in leaves is done. Record that the cursor has no leaves; if that
	// fails, the next claim retries.
	u := cursors.EmptyUpdate(first)
	u.Split = record.Leaves{Version: first.Leaves.Version + 1}
	if next, _ := cursors.After(s.Meta.Apply(ctx, u)); next != nil {
		turn.first, turn.inFlightElsewhere = next, 0
	}
	return nil
}

// noteDrainProgress follows the removal of finished leaves from the index. If successors wait for the segment, the next pass may find it
// drained, so an empty response must not say that there are no messages.
func (g *claimGroup) noteDrainProgress(turn *segmentTurn) {
	if turn.seg.Sealed != 0 && g.sub.TracksKeys() && !g.s.Cursors.OpensByKey(g.sub) {
		g.leaveUnfinished()
	}
}

// leaveIndex deletes the LeafDue records that have led to a leaf. It may return errYielded; see yieldIfOvertaken.
func (g *claimGroup) leaveIndex(ctx context.Context, d *dueLeaf) error {
	overtaken, err := g.s.deleteLeafDues(ctx, d.items)
	if overtaken && d.chain() == "" {
		return g.yieldAfterLostWrites(2) // the put of the next LeafDue was needless too
	}
	return err
}

// deleteLeafDues deletes LeafDue records at the versions that were read. One that has been put again since stays,
// because it stands for messages that became due after the leaf was read. With Deps.TuneForDynamoDB, it stops at one that is
// gone, and reports that another process is deleting the same records.
func (s *Service) deleteLeafDues(ctx context.Context, items []meta.Item) (overtaken bool, _ error) {
	for _, item := range items {
		_, err := s.Meta.Apply(ctx, meta.Delete{Key: item.Record.Key(), If: meta.At(item.Version), Kind: meta.KindLeafDue})
		switch failed, conflict := meta.AsConditionFailed(err); {
		case conflict && failed.Current == nil && s.TuneForDynamoDB:
			return true, nil
		case err != nil && !conflict:
			return false, err
		}
	}
	return false, nil
}
