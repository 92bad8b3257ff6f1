package claimplan

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/admission"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrDistribute interrupts a claim, because the backlog has to move to leaves first.
var ErrDistribute = errors.New("the backlog has to be distributed")

// maxDistributedRefs limits a distribution of single sends to about 30 queries of pages.
const maxDistributedRefs = 3 * cursors.MaxScanRefs

// Plan is an update of one cursor record, with the claims that it creates.
type Plan struct {
	// Budget is the capacity that remains once the plan is written.
	cursors.Budget
	Update record.ClaimUpdate
	Claims []NewClaim

	// NextDue is the earliest future time at which more messages become claimable; 0 if none is known.
	NextDue queue.Millis
	// Incomplete is set if the plan may have left messages that are due, and AtInFlightLimit if MaxInFlight held some back.
	Incomplete, AtInFlightLimit bool
	// CachedKeys is set if the scan has read keys that the next one need not read again.
	CachedKeys bool
	// SkipsUnreached is set if the update passes unreached messages without claiming them.
	SkipsUnreached bool
	// ScanTruncated is set if the scan stopped at one of its limits, so that another scan may find more.
	ScanTruncated bool
	// OutOfBytes is set if the scan stopped because the next message exceeded the bytes that were left.
	OutOfBytes bool
}

// Notes are what planning has met on its way. They hold even if it fails, or if the plan is never written.
type Notes struct {
	// Scanned is set if the next three describe the last scan. StoppedInBacklog means that a limit has ended it before the new messages,
	// OutOfSkips that it could skip no more, and OutOfTime that its deadline has passed.
	Scanned, StoppedInBacklog, OutOfSkips, OutOfTime bool
	// FullOfRetries means that retries have kept the plan from taking new messages.
	FullOfRetries bool
	// MetLastAttempt is set if a scan has found a last attempt for a request that protects those.
	MetLastAttempt bool
	// RateDue is when the record is due again, if its keys had no tokens.
	RateDue queue.Millis
}

// plan is a Plan in the making. A scan that is only a trial works on a copy, which shares notes.
type plan struct {
	Plan
	notes *Notes

	in   *Input
	src  *Source
	sub  *record.Subscription
	seg  *record.Segment
	view *logview.View
	cur  *record.Cursor
	now  queue.Millis

	// due are the record's entries that can be claimed again, and hasNew is set if the segment has messages from its Next on.
	due    []cursors.DueEntry
	hasNew bool
	admissionState
}

func newPlan(in *Input) *plan {
	src := in.Source
	return &plan{Budget: in.Budget, notes: new(Notes), in: in, src: src, sub: in.Subscription, seg: src.Segment, view: src.View, cur: in.Record, now: in.Now}
}

// Make selects the messages that one request claims from a record. They come from two sources: the record's entries that are due
// again, and the new messages from its Next on. Errors are ErrDistribute and those of the stores.
func Make(ctx context.Context, in Input) (*Plan, Notes, error) {
	p := newPlan(&in)
	if err := p.complete(ctx); err != nil {
		return nil, *p.notes, err
	}
	return &p.Plan, *p.notes, nil
}

func (p *plan) complete(ctx context.Context) (err error) {
	p.Update = record.ClaimUpdate{Subscription: p.sub.ID, Segment: p.seg.ID, Wake: p.sub.WakeScope(p.in.Map.Topic)}
	if p.cur == nil {
		if err := p.view.LoadHead(ctx); err != nil {
			return err
		}
		p.cur = cursors.Initial(p.sub, p.seg, p.view.Head)
		p.Update.Create = p.cur
	}
	p.Update.Leaf, p.Update.From, p.Update.To = p.cur.Leaf, p.cur.Next, p.cur.Next

	p.due, p.NextDue = cursors.DueEntries(p.sub, p.cur, p.now)
	if p.hasNew, err = HasNewMessages(ctx, p.view, p.cur); err != nil || !p.hasNew && len(p.due) == 0 {
		return err
	}
	// If the plan selects none of these messages, a rule holds them back. That can end without a write, because the earlier
	// message of their key may expire.
	p.Incomplete = true
	p.waitForBriefFailures()
	if err := p.prepareAdmission(ctx); err != nil {
		return err
	}
	return p.selectMessages(ctx)
}

// HasNewMessages reports whether a record has messages that were never claimed. Leaves never have any.
func HasNewMessages(ctx context.Context, v *logview.View, cur *record.Cursor) (bool, error) {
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

// MaxNewMessages returns an upper bound of the messages of a first record that were never claimed.
func MaxNewMessages(v *logview.View, first *record.Cursor) int {
	if v.Head == nil {
		return math.MaxInt / 2 // the view has read only a page, and any number may follow it
	}
	return v.CountFrom(first.Next)
}

// scanWithReserve selects messages so that redeliveries leave half of the response to new messages. Each kind can use
// what the other leaves, so neither a flood of failures nor a flood of new messages starves the other.
func (p *plan) scanWithReserve(ctx context.Context) (*cursors.Scanner, error) {
	var o scanOptions
	if p.hasNew {
		o.reservedMessages = min(p.in.Pass.Share("retry or new", p.seg.ID, p.MessagesLeft, len(p.due) > 0), MaxNewMessages(p.view, p.cur))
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
	// quota, if set, lists the only groups that a FIFO claim selects from.
	quota *admission.MessageGroupQuota
	// skipFailing leaves out messages that keep returning; see cursors.DueEntry.KeepsReturning.
	skipFailing bool
}

// scan selects from the record's unfinished messages: first from those that are due, then from the new ones.
func (p *plan) scan(ctx context.Context, o scanOptions) (*cursors.Scanner, error) {
	sc := cursors.NewScanner(p.view, p.now, p.Budget)
	sc.ReservedMessages, sc.ReservedBytes = o.reservedMessages, o.reservedBytes
	sc.Capacity = p.placesInFlight()
	sc.TakeoverCapacity = sc.Capacity
	if p.in.Distributes {
		sc.Urgent, sc.RefsLeft = true, maxDistributedRefs
	}
	if o.quota == nil { // a scan with a quota has lower limits of its own
		sc.Deadline = p.src.Deadline
	}
	if err := p.addRules(ctx, sc, o); err != nil {
		return nil, err
	}

	var scannedTo queue.Offset
	for _, r := range p.rangesToScan(sc, o) {
		// This depends on what the scan has selected so far, so it cannot be decided in advance.
		if sel := r.Selection; sel != nil && sel.Count == 0 && (sc.MustIsolate(sel.Due) || p.in.Pass.NeedsOtherResponse(p.seg, sel.Due)) {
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
	p.notes.Scanned, p.notes.StoppedInBacklog = true, sc.Truncated()
	var err error
	if p.hasNew {
		err = p.scanNew(ctx, sc, o)
	}
	p.notes.OutOfSkips, p.notes.OutOfTime = sc.SkipsLeft <= 0, sc.TimedOut
	if sc.Stalled {
		return nil, ErrDistribute
	}
	if p.movesPastBlocked(sc, o) {
		sc.SkippedTo = scannedTo
	}
	p.noteActiveKeys(sc)
	return sc, err
}

// placesInFlight returns how many more messages the subscription's MaxInFlight allows.
func (p *plan) placesInFlight() int {
	return p.sub.MaxInFlight - cursors.CountAgainstLimit(p.sub, p.cur, p.now) - p.in.InFlightElsewhere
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

// adopt turns a scan's selections into the plan's update and claims.
func (p *plan) adopt(sc *cursors.Scanner) {
	for _, sel := range sc.Selections {
		sel.AddTo(&p.Update)
	}
	for _, sels := range p.mergeFirstDeliveries(sc.Selections) {
		p.addClaim(sels)
	}
	if len(cursors.UnreachedRetries(p.cur)) > 0 {
		p.SkipsUnreached = cursors.MarkReached(&p.Update, p.cur, sc.ReachedTo())
	}
	sc.FinishPassed(&p.Update, p.cur)
	p.NextDue = queue.Earlier(p.NextDue, sc.NextDrop)
	if p.turns != nil && !p.sub.TracksKeys() {
		cursors.QueueBeforeFloods(&p.Update, p.turns.Passed, p.now)
	}
	p.Update.AddRetries = cursors.MergeRetries(p.Update.AddRetries)
	p.Budget, p.AtInFlightLimit, p.OutOfBytes = sc.Budget, sc.AtInFlightLimit, sc.Filled && sc.MessagesLeft > 0
	p.CachedKeys = sc.CachedNewKeys
	// The next scan can fill the response with the messages of a flood that this one has deferred.
	p.ScanTruncated = sc.Truncated() || len(p.floods) > 0 && p.Update.To > p.floods[0].Lo
	if p.src.Allowance != nil {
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
			key := visible{cursors.RetryReason(&from), p.now.Sub(cmp.Or(p.firstDelivered(&from), p.now))}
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
	return p.sub.FirstDeliveredOfClaim(from, p.in.Visibility, p.now)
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
	first := sels[0]
	pc := NewClaim{Claim: record.Claim{ID: p.in.Consumer.Mark(p.in.Cursors.IDs.Claim())}, Runs: first.Runs}
	copy(pc.Claim.ID[:], p.in.Tag)
	if p.keyOfChain() != logview.NoKey {
		pc.Leaf = p.cur.Leaf
	}
	pc.RevertTo, pc.FirstNew = p.revertTo(first), p.cur.Next
	pc.Claim.Attempt, pc.Claim.FirstDelivered = pc.RevertTo.Attempts+1, p.firstDelivered(&pc.RevertTo)
	if first.Due != nil {
		reason := first.Due.FailureReason()
		// If the claim replaces a whole retry, the reason only moves within the record.
		moves := slices.ContainsFunc(sels, func(sel *cursors.Selection) bool {
			return sel.Due != nil && sel.Due.Retry != nil && sel.Due.Retry.Reason == reason && sel.Count == sel.Due.Count
		})
		// A message that runs alone needs its reason, to be marked again after it was given back. An interrupted one has its count there.
		if reason != "" && (moves || pc.RunsAlone(p.sub) || cursors.Interruptions(reason) > 0 || p.reasonBytes()+len(reason) <= maxClaimReasonBytes) {
			pc.Claim.Reason = reason
		}
	}
	if len(sels) > 1 {
		p.mergeInto(&pc, sels[1:])
	}
	if pc.Claim.FirstDelivered == 0 && p.in.Cursors.WaitsForActiveKeys(p.sub) {
		pc.Claim.FirstDelivered = p.now // for cursors.IsRecent
	}
	expires := p.now.Add(p.in.Visibility)
	for i := range pc.Runs {
		r := pc.Runs[i].OffsetRange
		if n := len(pc.Claim.Parts); n > 0 && pc.Claim.Parts[n-1].Hi == r.Lo {
			pc.Claim.Parts[n-1].Hi = r.Hi
			continue
		}
		pc.Claim.Parts = append(pc.Claim.Parts, record.Part{OffsetRange: r, Expires: expires, Excuse: p.in.HandOver.excuse(pc.RevertTo.Reason)})
	}
	p.Update.Add = append(p.Update.Add, pc.Claim)
	p.Claims = append(p.Claims, pc)
}

// mergeInto adds the messages of further selections to a claim that has no parts yet.
func (p *plan) mergeInto(pc *NewClaim, sels []*cursors.Selection) {
	pc.Runs = slices.Clone(pc.Runs)
	for _, sel := range sels {
		from := p.revertTo(sel)
		// The time in flight is a lower bound, so the claim gets the shortest. 0 stands for none.
		if since := p.firstDelivered(&from); pc.Claim.FirstDelivered != 0 && (since == 0 || since > pc.Claim.FirstDelivered) {
			pc.Claim.FirstDelivered = since
		}
		pc.Runs = append(pc.Runs, sel.Runs...)
		from.OffsetRange = pc.RevertTo.OffsetRange
		if from == pc.RevertTo {
			continue
		}
		for i := range sel.Runs {
			from.OffsetRange = sel.Runs[i].OffsetRange
			pc.RevertExceptions = append(pc.RevertExceptions, from)
		}
	}
	slices.SortFunc(pc.Runs, func(a, b logview.Run) int { return cmp.Compare(a.Lo, b.Lo) })
	pc.RevertExceptions = cursors.MergeRetries(pc.RevertExceptions)
}

// maxClaimReasonBytes limits the failure reasons that claims copy into one record. They serve only diagnosis, and must
// not make every update expensive when many messages fail.
const maxClaimReasonBytes = 2 * record.MaxReasonBytes

// reasonBytes returns the total length of the reasons in the record's claims once the update is written.
func (p *plan) reasonBytes() (n int) {
	for _, claim := range p.cur.Claims {
		n += len(claim.Reason)
	}
	for _, claim := range p.Update.Add {
		n += len(claim.Reason)
	}
	for _, claim := range p.Update.Drop {
		n -= len(claim.Reason)
	}
	return n
}
