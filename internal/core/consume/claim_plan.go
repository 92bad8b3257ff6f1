package consume

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// plan is an update of one cursor record, with the claims that it creates. Planning reads the stores but never writes.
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

	// due are the record's entries that can be claimed again, and hasNew is set if the segment has messages from its Next on.
	due    []cursors.DueEntry
	hasNew bool
	admissionState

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
	// skipsUnreached is set if the update passes unreached messages without claiming them.
	skipsUnreached bool
	// scanTruncated is set if the scan stopped at one of its limits, so that another scan may find more.
	scanTruncated bool
	// outOfBytes is set if the scan stopped because the next message exceeded the bytes that were left.
	outOfBytes bool
}

func newPlan(s *Service, m *catalog.Map, sub *record.Subscription, a *recordAttempt, cur *record.Cursor, b cursors.Budget) *plan {
	return &plan{
		Budget: b, s: s, sub: sub, seg: a.seg, view: a.view, cur: cur, attempt: a,
		update: record.ClaimUpdate{Subscription: sub.ID, Segment: a.seg.ID, Wake: sub.WakeScope(m.Topic)},
	}
}

// plannedClaim is a claim, written or about to be, with the runs that it delivers.
type plannedClaim struct {
	m     *catalog.Map
	sub   *record.Subscription
	seg   *record.Segment
	claim record.Claim
	runs  []logview.Run
	// revertTo is the retry that the messages become if the delivery is undone, apart from its range. Some messages of a merged
	// claim may become one of revertExceptions instead. retriesFor applies both.
	revertTo         record.Retry
	revertExceptions []record.Retry
	// leaf names the claim's record if its keys were not read. A revert must find it even while they are unreadable.
	leaf string
	// undelivered are retries for the messages that could not be delivered.
	undelivered []record.Retry
	// firstNew is the offset from which no claim had reached the messages.
	firstNew queue.Offset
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
	removed.runs, removed.claim.Parts = nil, nil
	for _, part := range pc.claim.Parts {
		for _, r := range rangeset.Intersect([]record.OffsetRange{part.OffsetRange}, ranges) {
			removed.claim.Parts = append(removed.claim.Parts, part.WithRange(r))
			pc.claim, _ = pc.claim.Without(r)
		}
	}
	var kept []logview.Run
	for _, run := range pc.runs {
		for _, r := range rangeset.Subtract([]record.OffsetRange{run.OffsetRange}, ranges) {
			part := run
			part.OffsetRange = r
			if run.Keys != nil {
				part.Keys = run.Keys[r.Lo-run.Lo : r.Hi-run.Lo]
			}
			kept = append(kept, part)
		}
	}
	pc.runs = kept
	return removed
}

// plan selects the messages that one request claims from the record cur, within a budget. They come from two sources: the
// record's entries that are due again, and the new messages from its Next on. cur is nil if the cursor does not exist yet.
func (c *claimPass) plan(ctx context.Context, a *recordAttempt, cur *record.Cursor, b cursors.Budget) (_ *plan, err error) {
	p := newPlan(c.s, c.m, c.sub, a, cur, b)
	p.pass = c
	if cur == nil {
		if err := p.view.LoadHead(ctx); err != nil {
			return nil, err
		}
		p.cur = cursors.Initial(c.sub, p.seg, p.view.Head)
		p.update.Create = p.cur
	}
	p.update.Leaf, p.update.From, p.update.To = p.cur.Leaf, p.cur.Next, p.cur.Next

	p.due, p.nextDue = cursors.DueEntries(c.sub, p.cur, c.now)
	if p.hasNew, err = hasNewMessages(ctx, a.view, p.cur); err != nil || !p.hasNew && len(p.due) == 0 {
		return p, err
	}
	// If the plan selects none of these messages, a rule holds them back. That can end without a write, because the earlier
	// message of their key may expire.
	p.incomplete = true
	p.waitForBriefFailures()
	if err := p.prepareAdmission(ctx); err != nil {
		return nil, err
	}
	err = p.selectMessages(ctx)
	if err == nil && c.req.drainOnly && len(p.claims) > 0 {
		return nil, p.whyDrainStops(ctx)
	}
	return p, err
}

// hasNewMessages reports whether a record has messages that were never claimed. Leaves never have any.
func hasNewMessages(ctx context.Context, v *logview.View, cur *record.Cursor) (bool, error) {
	if cur.Leaf != "" {
		return false, nil
	}
	_, found, err := v.RefAt(ctx, max(cur.Next, v.Start))
	if queue.Is(err, queue.KindCorrupt) {
		return true, nil // a page is missing, which the scan handles
	}
	// Truncated messages count as new, so that a scan moves the cursor past them.
	return found || cur.Next < v.Start, err
}

// maxNewMessages returns an upper bound of the messages of a first record that were never claimed.
func maxNewMessages(v *logview.View, first *record.Cursor) int {
	if v.Head == nil {
		return math.MaxInt / 2 // the view has read only a page, and any number may follow it
	}
	return v.CountFrom(first.Next)
}

// selectOldest completes the plan of a plain request.
func (p *plan) selectOldest(ctx context.Context) error {
	sc, err := p.scanForFreeSlots(ctx)
	if err == nil && sc != nil && !p.yieldsToActiveConsumers(sc) {
		p.adopt(sc)
	}
	return err
}

// scanWithReserve selects messages so that redeliveries leave half of the response to new messages. Each kind can use
// what the other leaves, so neither a flood of failures nor a flood of new messages starves the other.
func (p *plan) scanWithReserve(ctx context.Context) (*cursors.Scanner, error) {
	var o scanOptions
	if p.hasNew {
		o.reservedMessages = min(p.pass.share(choiceRetryOrNew, p.seg.ID, p.MessagesLeft, len(p.due) > 0), maxNewMessages(p.view, p.cur))
		o.reservedBytes = p.BytesLeft / 2
	}
	sc, err := p.scan(ctx, o)
	reserved := o.reservedMessages > 0
	if err == nil && sc.HitReserve && !sc.Filled { // reserve only as much as the new messages used
		o.reservedMessages -= sc.ReservedMessages
		o.reservedBytes -= sc.ReservedBytes
		sc, err = p.scan(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	return p.rescanIfStarving(ctx, sc, o, reserved)
}

// scanOptions restrict what a plan's scan selects.
type scanOptions struct {
	// reservedMessages and reservedBytes are what redeliveries must leave to other messages.
	reservedMessages int
	reservedBytes    int64
	// yielding excludes the redeliveries among that many of the plan's due entries, counted from the last.
	yielding int
	fifoOptions
}

// scan selects from the record's unfinished messages: first from those that are due, then from the new ones.
func (p *plan) scan(ctx context.Context, o scanOptions) (*cursors.Scanner, error) {
	now := p.pass.now
	sc := cursors.NewScanner(p.view, now, p.Budget)
	sc.ReservedMessages, sc.ReservedBytes = o.reservedMessages, o.reservedBytes
	sc.Capacity = p.sub.MaxInFlight - cursors.CountAgainstLimit(p.sub, p.cur, now) - p.attempt.inFlightOutside(p.cur)
	sc.TakeoverCapacity = sc.Capacity
	if p.pass.distributes {
		sc.Urgent, sc.RefsLeft = true, maxDistributedRefs
	}
	if o.quota == nil { // a scan with a quota has lower limits of its own
		sc.Deadline = p.attempt.deadline
	}
	if err := p.addRules(ctx, sc, o); err != nil {
		return nil, err
	}

	var scannedTo queue.Offset
	for _, r := range p.rangesToScan(sc, o) {
		// This depends on what the scan has selected so far, so it cannot be decided in advance.
		if sel := r.Selection; sel != nil && sel.Count == 0 && (sc.MustIsolate(sel.Due) || p.pass.needsOtherResponse(p.seg, sel.Due)) {
			r.Selection = nil
		}
		at, err := sc.ScanRange(ctx, r.Selection, r.OffsetRange)
		if err != nil {
			return nil, err
		}
		if at > r.Lo {
			scannedTo = at
		}
		if sc.HitReserve && sc.Detail != cursors.Sequential {
			break // redeliveries have had their share, and scanning the rest would use up RefsLeft
		}
	}
	p.attempt.result.stoppedInBacklog = sc.Truncated()
	var err error
	if p.hasNew {
		err = p.scanNew(ctx, sc, o)
	}
	if sc.Stalled {
		return nil, errStalled
	}
	if p.movesPastBlocked(sc, o) {
		sc.SkippedTo = scannedTo
	}
	p.noteActiveKeys(sc)
	return sc, err
}

// rangesToScan returns the messages of the due entries, with one selection for each entry that may be claimed. Entries
// differ in their number of deliveries, which a claim records only once, so each selection becomes a claim of its own.
func (p *plan) rangesToScan(sc *cursors.Scanner, o scanOptions) (ranges []cursors.SourceRange) {
	for i := range p.due {
		d := &p.due[i]
		if d.CountsAgainstLimit() && p.cur.Leaf == "" { // the count of the leaves omits expired claims already
			sc.TakeoverCapacity += d.Count
		}
		var sel *cursors.Selection
		if p.admitsEntry(i, o) {
			sel = &cursors.Selection{Due: d, Limit: d.MaxRunLength(p.sub)}
		}
		for _, r := range d.Ranges {
			ranges = append(ranges, cursors.SourceRange{OffsetRange: r, Selection: sel})
		}
	}
	return p.arrangeForRules(sc, ranges)
}

// scanNew selects from the messages that were never claimed.
func (p *plan) scanNew(ctx context.Context, sc *cursors.Scanner, o scanOptions) error {
	if sc.Detail == cursors.Keys {
		// Messages that earlier claims held back must not use up the limits and hide new ones. A sequential scan has no such
		// choice, because its rules must see them all.
		sc.RefsLeft, sc.SkipsLeft, sc.TimedOut = cursors.MaxScanRefs, cursors.MaxScanSkips, false
	}
	sel := &cursors.Selection{Limit: p.MessagesLeft}
	at, err := sc.ScanRange(ctx, sel, record.OffsetRange{Lo: p.cur.Next, Hi: queue.MaxOffset})
	if err != nil {
		return err
	}
	if p.movesPastBlocked(sc, o) {
		sel.Next = at
	}
	if sel.Next > p.cur.Next {
		sc.Register(sel) // the cursor moves even if nothing was selected
	}
	return nil
}

// needsOtherResponse reports whether d must go to another response, because this one already has a piece of the same
// expired claim or, if the request leaves messages visible, the same messages.
func (c *claimPass) needsOtherResponse(seg *record.Segment, d *cursors.DueEntry) bool {
	if d.Claim != nil && c.takenOver[d.Claim.ID] && !d.KeepWhole {
		return true
	}
	return c.req.stayVisible && slices.ContainsFunc(c.claims, func(pc plannedClaim) bool {
		return pc.seg.ID == seg.ID && rangeset.CountOverlap(pc.claim.Parts, d.Ranges) > 0
	})
}

// adopt turns a scan's selections into the plan's update and claims.
func (p *plan) adopt(sc *cursors.Scanner) {
	for _, sel := range sc.Selections {
		sel.AddTo(&p.update)
	}
	for _, sels := range p.mergeFirstDeliveries(sc.Selections) {
		p.addClaim(sels)
	}
	if len(cursors.UnreachedRetries(p.cur)) > 0 {
		p.skipsUnreached = cursors.MarkReached(&p.update, p.cur, sc.ReachedTo())
	}
	sc.FinishPassed(&p.update, p.cur)
	p.nextDue = queue.Earlier(p.nextDue, sc.NextDrop)
	p.update.AddRetries = cursors.MergeRetries(p.update.AddRetries)
	p.Budget, p.atInFlightLimit, p.outOfBytes = sc.Budget, sc.AtInFlightLimit, sc.Filled && sc.MessagesLeft > 0
	p.worked = sc.CachedNewKeys // the next scan need not read them again
	// The next scan can fill the response with the messages of a flood that this one has deferred.
	p.scanTruncated = sc.Truncated() || len(p.floods) > 0 && p.update.To > p.floods[0].Lo
	if p.attempt.allowance != nil {
		p.reserveTokens(sc)
	}
}

// inFlightPrecision is how much of a message's earlier time in flight the diagnosis may lose when its claim is merged.
const inFlightPrecision = 10 * time.Second

// mergeFirstDeliveries groups the selections that have messages into claims. Messages without a counted delivery share a claim,
// whether they are new, were skipped, or were given back. Each such run is a retry of its own, and separate claims would enlarge
// the cursor. They stay apart only if users would see the difference: a claim has one reason, and one time of first delivery.
func (p *plan) mergeFirstDeliveries(all []*cursors.Selection) (claims [][]*cursors.Selection) {
	type visible struct {
		reason string
		age    time.Duration
	}
	merged := make(map[visible]int) // indexes in claims
	for _, sel := range all {
		if sel.Count == 0 {
			continue
		}
		if from := p.revertTo(sel); from.Attempts == 0 && len(all) > 1 {
			key := visible{cursors.RetryReason(&from), p.pass.now.Sub(cmp.Or(p.firstDelivered(&from), p.pass.now))}
			if !p.sub.KeepFirstDelivery {
				key.age = key.age.Truncate(inFlightPrecision)
			}
			if i, ok := merged[key]; ok {
				claims[i] = append(claims[i], sel)
				continue
			}
			merged[key] = len(claims)
		}
		claims = append(claims, []*cursors.Selection{sel})
	}
	return claims
}

// firstDelivered returns the FirstDelivered of a claim that replaces a retry.
func (p *plan) firstDelivered(from *record.Retry) queue.Millis {
	return p.sub.FirstDeliveredOfClaim(from, p.pass.req.visibilityTimeout(p.sub), p.pass.now)
}

// revertTo returns the retry that a selection's messages become if their delivery is undone.
func (p *plan) revertTo(sel *cursors.Selection) record.Retry {
	if sel.Due == nil {
		return record.Retry{NotBefore: p.revertTimeOfNew()}
	}
	r := sel.Due.AsRetry()
	if cursors.IsMarkedUnreached(&r) {
		r.NotBefore = 0
	}
	return r
}

// addClaim adds a new claim for the messages of a group from mergeFirstDeliveries.
func (p *plan) addClaim(sels []*cursors.Selection) {
	c, first := p.pass, sels[0]
	pc := plannedClaim{m: c.m, sub: p.sub, seg: p.seg, claim: record.Claim{ID: c.req.consumer.Mark(c.s.IDs.Claim())}, runs: first.Runs}
	copy(pc.claim.ID[:claimTagBytes], c.req.tag)
	if p.keyOfChain() != logview.NoKey {
		pc.leaf = p.cur.Leaf
	}
	pc.revertTo, pc.firstNew = p.revertTo(first), p.cur.Next
	pc.claim.Attempt, pc.claim.FirstDelivered = pc.revertTo.Attempts+1, p.firstDelivered(&pc.revertTo)
	if first.Due != nil {
		reason := first.Due.FailureReason()
		// If the claim replaces a whole retry, the reason only moves within the record.
		moves := slices.ContainsFunc(sels, func(sel *cursors.Selection) bool {
			return sel.Due != nil && sel.Due.Retry != nil && sel.Due.Retry.Reason == reason && sel.Count == sel.Due.Count
		})
		// A message that runs alone needs its reason, to be marked again after it was given back. An interrupted one has its count there.
		if reason != "" && (moves || pc.runsAlone() || cursors.Interruptions(reason) > 0 || p.reasonBytes()+len(reason) <= maxClaimReasonBytes) {
			pc.claim.Reason = reason
		}
	}
	if len(sels) > 1 {
		p.mergeInto(&pc, sels[1:])
	}
	if pc.claim.FirstDelivered == 0 && p.s.Cursors.WaitsForActiveKeys(p.sub) {
		pc.claim.FirstDelivered = c.now // for cursors.IsRecent
	}
	expires := c.now.Add(c.req.visibilityTimeout(p.sub))
	for i := range pc.runs {
		r := pc.runs[i].OffsetRange
		if n := len(pc.claim.Parts); n > 0 && pc.claim.Parts[n-1].Hi == r.Lo {
			pc.claim.Parts[n-1].Hi = r.Hi
			continue
		}
		pc.claim.Parts = append(pc.claim.Parts, record.Part{OffsetRange: r, Expires: expires, Excuse: c.req.handOver.excuse(pc.revertTo.Reason)})
	}
	p.update.Add = append(p.update.Add, pc.claim)
	p.claims = append(p.claims, pc)
}

// mergeInto adds the messages of further selections to a claim that has no parts yet.
func (p *plan) mergeInto(pc *plannedClaim, sels []*cursors.Selection) {
	pc.runs = slices.Clone(pc.runs)
	for _, sel := range sels {
		from := p.revertTo(sel)
		// The time in flight is a lower bound, so the claim gets the shortest. 0 stands for none.
		if since := p.firstDelivered(&from); pc.claim.FirstDelivered != 0 && (since == 0 || since > pc.claim.FirstDelivered) {
			pc.claim.FirstDelivered = since
		}
		pc.runs = append(pc.runs, sel.Runs...)
		from.OffsetRange = pc.revertTo.OffsetRange
		if from == pc.revertTo {
			continue
		}
		for i := range sel.Runs {
			from.OffsetRange = sel.Runs[i].OffsetRange
			pc.revertExceptions = append(pc.revertExceptions, from)
		}
	}
	slices.SortFunc(pc.runs, func(a, b logview.Run) int { return cmp.Compare(a.Lo, b.Lo) })
	pc.revertExceptions = cursors.MergeRetries(pc.revertExceptions)
}

// maxClaimReasonBytes limits the failure reasons that claims copy into one record. They serve only diagnosis, and must
// not make every update expensive when many messages fail.
const maxClaimReasonBytes = 2 * record.MaxReasonBytes

// reasonBytes returns the total length of the reasons in the record's claims once the update is written.
func (p *plan) reasonBytes() (n int) {
	for _, claim := range p.cur.Claims {
		n += len(claim.Reason)
	}
	for _, claim := range p.update.Add {
		n += len(claim.Reason)
	}
	for _, claim := range p.update.Drop {
		n -= len(claim.Reason)
	}
	return n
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
		if stored, ok := cur.Claims[p.claims[i].claim.ID]; !ok || !stored.Same(p.claims[i].claim) {
			return false
		}
	}
	return len(p.claims) > 0 // an update without claims leaves no proof, and planning it again does no harm
}
