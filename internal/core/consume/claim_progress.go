package consume

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// findings are the results of a scan, apart from the messages that it selected. They are merged from each request's plan into the
// group, and then copied to each request's pass. The pass uses them to decide whether to respond, scan again or sleep.
type findings struct {
	// advanced is set if a cursor has moved past messages that no claim had reached, or has finished dropped or cancelled ones.
	advanced bool
	// atInFlightLimit is set if the subscription's MaxInFlight held messages back.
	atInFlightLimit bool
	// atRateLimit is set if the subscription's RateLimit has no tokens left.
	atRateLimit bool
	// incomplete is set if the pass may have left messages that are due, or has changed what the next pass will see.
	incomplete bool
	// worked is set once the pass has done work that the next one need not repeat, and unfinished if it has left such work at
	// one of its limits. splitTime is how long its splits took. See claim_deadline.go.
	worked, unfinished bool
	splitTime          time.Duration
	// movesLeft is set if the pass has left exhausted messages for the next one to dead-letter.
	movesLeft bool
	// distributionPending is set if another process is about to move messages to leaves.
	distributionPending bool
	// crowdedIndex is set if many workers watch an index with many future entries. Most of those are outdated when they become due.
	crowdedIndex bool
	// outpacedBy is 0 unless other claims have taken the last messages of a segment first. It then counts those in flight there.
	outpacedBy int
	// unreached is a segment that has kept a successor closed, or empty.
	unreached queue.SegmentID
	// ancestor is the last one whose cursor was contended, so that its successors share one read.
	ancestor *ancestorState
	// staleMap is set if the topic's map lacks a seal or a segment that the store has.
	staleMap bool
	// nextDue is the earliest future time at which more messages become claimable; 0 if none is known.
	nextDue queue.Millis
}

func (f *findings) merge(other findings) {
	f.advanced = f.advanced || other.advanced
	f.atInFlightLimit = f.atInFlightLimit || other.atInFlightLimit
	f.atRateLimit = f.atRateLimit || other.atRateLimit
	f.incomplete = f.incomplete || other.incomplete
	f.movesLeft = f.movesLeft || other.movesLeft
	f.worked = f.worked || other.worked
	f.unfinished = f.unfinished || other.unfinished
	f.splitTime = max(f.splitTime, other.splitTime)
	f.distributionPending = f.distributionPending || other.distributionPending
	f.crowdedIndex = f.crowdedIndex || other.crowdedIndex
	f.outpacedBy = max(f.outpacedBy, other.outpacedBy)
	f.unreached, f.ancestor = cmp.Or(other.unreached, f.unreached), cmp.Or(other.ancestor, f.ancestor)
	f.staleMap = f.staleMap || other.staleMap
	f.nextDue = queue.Earlier(f.nextDue, other.nextDue)
}

// progress is the running total that a claimPass keeps for one request, and a claimGroup for all of its requests: the
// remaining budget, and the findings.
type progress struct {
	s   *Service
	m   *catalog.Map
	sub *record.Subscription
	// now is the time against which visibility and expiry are evaluated.
	now queue.Millis
	cursors.Budget
	// acceptsCached is set if there is time for another pass, in case cached records hide a message.
	acceptsCached bool

	findings
	// drained holds the segments that were found to have nothing left for the subscription, permanently. Those in
	// unrecorded have yet to be added to the subscription's record.
	drained    map[queue.SegmentID]bool
	unrecorded []queue.SegmentID
	// err is the first failure. It is reported only if no message is delivered.
	err error
}

// fail records err unless an earlier error is recorded. err may be nil.
func (pr *progress) fail(err error) {
	if pr.err == nil {
		pr.err = err
	}
}

// noteDue records that messages become claimable at the given time, unless that is 0.
func (pr *progress) noteDue(at queue.Millis) {
	if at != 0 && at <= pr.now { // a promotion has left messages
		pr.incomplete = true
	} else {
		pr.nextDue = queue.Earlier(pr.nextDue, at)
	}
}

// addFindings is merge for findings that may have become due since they were made.
func (pr *progress) addFindings(f findings) {
	pr.noteDue(f.nextDue)
	f.nextDue = 0
	pr.merge(f)
}

// charge accounts for a plan that was written.
func (pr *progress) charge(p *plan) {
	pr.Budget = p.Budget
	pr.incomplete = true
	pr.advanced = pr.advanced || p.update.From != p.update.To || p.skipsUnreached || p.sub.Policy().Cancellable && len(p.update.Done) > 0
}
