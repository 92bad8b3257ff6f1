package trigger

import "github.com/spillway-mq/spillway/pkg/queue"

// backlogEstimate estimates the number of claimable messages, so that few claims come back empty.
type backlogEstimate struct {
	// ready is the number of messages to claim. If unbounded is set there may be any number more, and each claim that
	// fills its batch leads to two further claims.
	ready     int
	unbounded bool
	// lastFound is set if the latest claim found messages.
	lastFound bool
	// changes increases whenever messages may have become claimable, so that a claim can detect changes during its run.
	changes int
	// empty is set if a claim found nothing, and nothing has happened since that claim started.
	empty bool
	// emptyScope is the scope in which a claim last found nothing, unless that scope was allMessages.
	emptyScope scope
	// onlySuspectsAt is when a search last found no messages other than suspects, or 0 if some may have arrived since.
	// arrivals counts the calls of noteArrival.
	onlySuspectsAt queue.Millis
	arrivals       int
	// claimed is set once a claim of this lease term has succeeded or hit max_in_flight, and atInFlightLimit if the
	// last claim hit max_in_flight. lastBatchBytes is the size of the last batch.
	claimed, atInFlightLimit bool
	lastBatchBytes           int64
	// due is when there is work to do even without a commit, or 0 for never. nextDelayed is when the next delayed message
	// is due, as of the end of the last lease term.
	due, nextDelayed queue.Millis
}

// add records n committed messages.
func (b *backlogEstimate) add(n int) { b.ready, b.changes, b.empty = b.ready+n, b.changes+n, false }

// invalidate records that any number of messages may have become claimable.
func (b *backlogEstimate) invalidate() {
	b.ready, b.changes, b.empty, b.unbounded = max(b.ready, 1), b.changes+1, false, true
}

// noteArrival records that messages which are not suspect may have become claimable.
func (b *backlogEstimate) noteArrival() { b.onlySuspectsAt, b.arrivals = 0, b.arrivals+1 }

// widen records that claims may now take the messages of a scope. It invalidates the estimate if the last empty claim
// searched a narrower scope.
func (b *backlogEstimate) widen(to scope) {
	if b.emptyScope != noScope && b.emptyScope < to {
		b.emptyScope = noScope
		b.invalidate()
	}
}

// beginTerm discards what an earlier lease term has found.
func (b *backlogEstimate) beginTerm() {
	b.due = 0
	b.claimed = false
	b.invalidate()
}
