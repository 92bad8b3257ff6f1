package consume

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file keeps many processes from overloading a cursor on DynamoDB.
//
// Of the claims that plan from one state of a cursor, only one is written. The others fail their condition, and still consume the
// write units of the cursor's partition key. If hundreds kept retrying, acks would be throttled too, and the cursor would grow with
// their claims. So a claim that keeps losing distributes the backlog (claim_distribution.go). If there is too little, it yields the
// cursor: it tries another segment, and then responds or, in a long poll, backs off.
// No message waits for it, because a conflict means that another claim is taking them.
//
// Servers avoid such conflicts by forwarding to the topic's owner, or on PostgreSQL by locking the row (cursors.Contender). A
// lease on the cursor would add a write to every claim, and the failed attempts to take it would consume write units too.

const (
	// A claim yields once its failed updates have consumed maxWastedUnits, or half as many if it has messages or has yielded before.
	// A large claim is worth more: it gets another unit for every messagesPerWastedUnit, within conflictsBeforeYield.
	maxWastedUnits        = 4
	messagesPerWastedUnit = 25
	conflictsBeforeYield  = 4
	// maxYields is how many cursors a pass yields before it ends.
	maxYields = 2
	// A contended cursor is saturated when it is behind by both saturatedClaims, about a second's worth, and saturatedLag. The
	// lag gives consumers the time to enlarge their claims.
	saturatedClaims = 50
	saturatedLag    = 2 * time.Second
	// steadySendGap tells sends that continue from a burst that has just ended, whose segment a split would not help.
	steadySendGap = 200 * time.Millisecond
	// updatesPerClaim counts the claim, its ack, and the updates of competing claims that fail.
	updatesPerClaim = 4

	// A backoff takes a random time up to a limit. The first limit is backoffPerUnit for each write unit of the record, or
	// throttledBackoff. At maxBackoff, a thousand long polls make 200 passes a second.
	backoffPerUnit   = 50 * time.Millisecond
	throttledBackoff = 2 * time.Second
	backoffFactor    = 4
	maxBackoff       = 10 * time.Second
	// A surplus worker sleeps as long as an idle one if manyClaims are in flight, and otherwise surplusBackoff for each.
	manyClaims     = 4
	surplusBackoff = 200 * time.Millisecond
	// distributionBackoff is about twice the time of a distribution.
	distributionBackoff = 300 * time.Millisecond
	// fullTableBackoff replaces throttledBackoff if the cursor is not the limit. Sends then give way, and workers must keep up.
	fullTableBackoff = 250 * time.Millisecond
)

// errYielded ends the work of a group on a segment.
var errYielded = errors.New("the claim has left the cursor to other processes")

// contention is what a pass has seen of other processes.
type contention struct {
	// mayWait is set if the request has time left for a backoff.
	mayWait bool
	// awaitedDueTime is set if the request has slept until messages became due.
	awaitedDueTime bool
	// yields counts the cursors that the pass has yielded.
	yields int
	// lastBackoff is the limit of the backoff before this pass, or 0. minBackoff is the least limit of the next one.
	lastBackoff, minBackoff time.Duration
	// throttled is nil unless watchThrottling applies. It is set by the first throttled attempt of a store call.
	throttled *atomic.Bool
	// gaveWay is set if such an attempt has ended the pass.
	gaveWay bool
}

// watchThrottling makes an ordered long poll notice throttling that the driver's retries hide. Such a poll may read a cursor dozens of times, so a
// large fleet would otherwise keep it throttled until calls fail, and those of acks as often as its own.
func (c *claimPass) watchThrottling(ctx context.Context) context.Context {
	if !c.s.TuneForDynamoDB || !c.mayWait || !c.sub.OrderedByKey() || c.sub.Policy().Dispatched {
		return ctx
	}
	throttled := new(atomic.Bool)
	c.throttled = throttled
	return meta.ObserveThrottling(ctx, func(error) { throttled.Store(true) })
}

// handleConflict follows the failed update of p. cur is the record that it found. It returns nil if the group should plan again, and
// otherwise errYielded or claimplan.ErrDistribute.
func (g *claimGroup) handleConflict(ctx context.Context, p *plan, cur *record.Cursor) error {
	yields := g.yieldsAfterConflict(p)
	leased := p.cur.Leaf == "" && g.supportsDistribution() && (cursors.DistributionOf(cur, g.now) == record.DistributionBegun || g.hasSlowJobs() && isSorted(cur, g.now))
	contended := (yields || g.conflicts > maxConflicts) && g.s.hasOnlySmallClaims(cur)
	switch {
	case g.mayDistribute() && (leased || contended && g.isDistributable(ctx, p.view, cur) && (!g.sorts() || g.maySort(cur))):
		return claimplan.ErrDistribute
	case yields, leased:
		return errYielded
	}
	return nil
}

// yieldsAfterConflict accounts for the failed update of p, and reports whether all of the group's requests give up the segment.
func (g *claimGroup) yieldsAfterConflict(p *plan) bool {
	if g.wrote && len(g.acks) > 0 && p.cur.Leaf != "" {
		return false // an ack in an earlier leaf may have unblocked this chain, whose index entry must then be renewed
	}
	return g.yieldsAfterWasting(meta.WriteUnits(p.cur.EstimatedSize()))
}

// yieldIfOvertaken takes the results of deleting LeafDue records, and returns errYielded or nil. A failed condition means that
// another process has visited the same leaf. All processes follow the index in the same order, so they would meet at the next one too.
func (g *claimGroup) yieldIfOvertaken(deletes []error) error {
	lost := 0
	for _, err := range deletes {
		if _, conflict := meta.AsConditionFailed(err); conflict {
			lost++
		}
	}
	if lost == 0 {
		return nil
	}
	return g.yieldAfterLostWrites(1 + lost) // the put of the next LeafDue was needless too
}

// yieldAfterLostWrites accounts for maintenance that has lost to another process, and returns errYielded or nil.
func (g *claimGroup) yieldAfterLostWrites(units int) error {
	if g.yieldsAfterWasting(units) {
		return errYielded
	}
	return nil
}

func (g *claimGroup) yieldsAfterWasting(units int) bool {
	if !g.s.TuneForDynamoDB || g.sub.HasRateLimit() { // a limited claim has read its buckets, so yielding costs more than a retry
		return false
	}
	g.wastedUnits += units
	if slices.ContainsFunc(g.members, g.keepsRetrying) {
		return false
	}
	for _, c := range g.members {
		c.minBackoff = max(c.minBackoff, time.Duration(units)*backoffPerUnit)
	}
	return true
}

// keepsRetrying reports whether a request makes another attempt after the group's conflicts.
func (g *claimGroup) keepsRetrying(c *claimPass) bool {
	holdsMessages, fromConsumer := c.NonEmpty || c.acks != nil, c.req.freeSlots != nil
	switch {
	case !holdsMessages && !c.req.longPoll && !fromConsumer:
		return true // its client would repeat it at once, whereas the error after the last attempt makes the client back off
	case holdsMessages && c.deadline.Passed():
		return false
	}
	allowed := maxWastedUnits
	if c.NonEmpty || c.lastBackoff > 0 {
		allowed /= 2
	}
	return g.conflicts < conflictsBeforeYield && g.wastedUnits < allowed+c.MessagesLeft/messagesPerWastedUnit
}

// reportContention asks for more segments if a cursor gets more updates than it can take, as producers do for a head.
// More segments mean more cursors. A backlog is not contention, however large it is, and neither is a full table.
func (s *Service) reportContention(ctx context.Context, m *catalog.Map, sub *record.Subscription, conflicts int, err error) {
	if hot, ok := meta.AsHotPartition(err); ok && s.cursorUnits(ctx, sub, record.SegmentOfPK(hot.PK)) >= segment.MinSplitUnits {
		s.Catalog.ReportThrottling(ctx, m, err)
	}
	if conflicts > maxConflicts {
		s.Catalog.RequestRebalance(ctx, m, true)
	}
}

// cursorUnits estimates the write units a second that a cursor needs to keep up with its segment's new messages. It returns
// 0 if that is not known yet.
func (s *Service) cursorUnits(ctx context.Context, sub *record.Subscription, id queue.SegmentID) float64 {
	if id == "" {
		return 0
	}
	claims := s.Log.RecentLoad(ctx, id).Messages
	if claims == 0 {
		return 0
	}
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, record.CursorKey(sub.ID, id))
	if err != nil {
		return 0
	}
	if cur.Leaves.End == 0 { // in leaves, each message may need updates of its own
		claims *= float64(len(cur.Claims)) / float64(max(1, cur.InFlight()))
	}
	return claims * updatesPerClaim * float64(meta.WriteUnits(cur.EstimatedSize()))
}

// reportSaturation asks for a split if a cursor for which claims compete has fallen behind a growing segment.
// Yielding keeps such a cursor from being throttled, so the store would never report it.
func (g *claimGroup) reportSaturation(ctx context.Context, turn *segmentTurn) {
	if !g.s.TuneForDynamoDB || g.sub.HasRateLimit() || turn.first == nil || turn.seg.Sealed != 0 {
		return
	}
	loc, ok, _ := turn.view.ReadableRefAt(ctx, turn.first.Next) // after an error, another claim reports
	if !ok {
		return
	}
	lag, tolerated := g.now.Sub(max(loc.Ref.Created, loc.Ref.Visible)), queue.Offset(saturatedClaims*g.firstRequest.limits.MessagesLeft)
	maxSilence := saturatedLag
	if g.triedDistribution { // that keeps the lag short, so the rate of the sends decides
		maxSilence = steadySendGap
		tolerated = queue.Offset(float64(tolerated) * max(lag.Seconds(), 0))
	} else if lag < saturatedLag {
		return
	}
	head := turn.view.Head
	if head == nil {
		head, _ = g.s.Log.Head(ctx, turn.seg.ID)
	}
	if head != nil && head.Next > turn.first.Next+tolerated && g.now.Sub(head.LastAppend) < maxSilence {
		g.s.Catalog.ReportThrottling(ctx, g.m, &meta.HotPartition{PK: turn.first.Key().PK})
	}
}

// noteSegmentResult records how the work on a segment has ended. err may be nil. A long poll with time left yields a throttled
// cursor too, because its client would retry sooner than it does.
func (c *claimPass) noteSegmentResult(err error) {
	switch {
	case c.throttled != nil && c.throttled.Load() && (err == nil || errors.Is(err, errYielded)):
		c.gaveWay, c.yields = true, maxYields
	case errors.Is(err, errYielded):
	case err == nil && c.isSurplus():
		// Few claims in flight mean fast handlers, for which a long sleep would take away too many of the workers.
		limit := time.Duration(len(c.m.Open)) * longpoll.PollIntervalPerSegment
		if c.outpacedBy < manyClaims {
			limit = min(limit, time.Duration(c.outpacedBy)*surplusBackoff)
		}
		c.minBackoff = max(c.minBackoff, limit)
		c.yields = maxYields
	case c.s.TuneForDynamoDB && c.mayWait && queue.CodeOf(err) == queue.CodeThrottled:
		c.minBackoff = max(c.minBackoff, fullTableBackoff)
		if _, hot := meta.AsHotPartition(err); hot {
			c.minBackoff = max(c.minBackoff, throttledBackoff)
		}
	default:
		c.fail(err)
		return
	}
	c.yields++
	c.leaveUnfinished()
}

// isSurplus reports whether the pass should end because there are more workers than messages. Its search of the other segments would cost reads,
// and most likely lose again. A due time wakes all workers at once, however few they are.
func (c *claimPass) isSurplus() bool {
	return c.outpacedBy > 0 && c.s.TuneForDynamoDB && !c.sub.HasRateLimit() && !c.sub.Policy().Dispatched && !c.awaitedDueTime &&
		(c.mayWait || c.NonEmpty || c.acks != nil)
}

// backOff sleeps if the pass has yielded a cursor, or waits for a distribution. A poll that has yielded before also keeps backing off while messages are held back.
// Otherwise all surplus polls would soon be awake again, and compete for the next key that is unblocked.
func (p *longPoll) backOff(ctx context.Context, pass *claimPass) (slept bool) {
	switch {
	case pass.gaveWay:
		p.lastBackoff = min(max(throttledBackoff, backoffFactor*p.lastBackoff), maxBackoff)
	case pass.distributionPending && !pass.atInFlightLimit:
		p.lastBackoff = min(max(distributionBackoff, backoffFactor*p.lastBackoff), cursors.DistributionLease)
	case pass.yields > 0 && pass.outpacedBy > 0: // a burst must find the worker no later than an idle one
		p.lastBackoff = min(max(pass.minBackoff, backoffFactor*p.lastBackoff), longpoll.MaxPollInterval)
	case pass.yields > 0:
		p.lastBackoff = min(max(pass.minBackoff, backoffFactor*p.lastBackoff), maxBackoff)
	case p.lastBackoff <= longpoll.PollIntervalPerSegment || !pass.incomplete || !pass.sub.TracksKeys():
		return false
	}
	p.Pause(ctx, time.Duration(p.s.random(int(p.lastBackoff.Milliseconds())))*time.Millisecond)
	return true
}
