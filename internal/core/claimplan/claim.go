package claimplan

import (
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// NewClaim is a claim that a plan creates, with the runs that it delivers.
type NewClaim struct {
	Claim record.Claim
	Runs  []logview.Run
	// RevertTo is the retry that the messages become if the delivery is undone, apart from its range. Some messages of a merged
	// claim may become one of RevertExceptions instead. RetriesFor applies both.
	RevertTo         record.Retry
	RevertExceptions []record.Retry
	// Leaf names the claim's record if its keys were not read. A revert must find it even while they are unreadable.
	Leaf string
	// FirstNew is the offset from which no claim had reached the messages.
	FirstNew queue.Offset
}

// PreviousState returns the retries that undo the whole claim.
func (pc *NewClaim) PreviousState() (retries []record.Retry) {
	for _, part := range pc.Claim.Parts {
		retries = append(retries, pc.RetriesFor(part.OffsetRange)...)
	}
	return retries
}

// RetriesFor returns the retries that a range of the claim's messages were before the claim, in offset order.
func (pc *NewClaim) RetriesFor(r record.OffsetRange) (retries []record.Retry) {
	add := func(retry record.Retry, end queue.Offset) {
		end = min(end, r.Hi)
		if r.Lo < end {
			retry.OffsetRange = record.OffsetRange{Lo: r.Lo, Hi: end}
			retries, r.Lo = append(retries, retry), end
		}
	}
	for _, exception := range pc.RevertExceptions { // they are ascending
		add(pc.RevertTo, exception.Lo)
		add(exception, exception.Hi)
	}
	add(pc.RevertTo, r.Hi)
	return retries
}

// RunsAlone reports whether the claim is a last delivery that follows an expired claim. Separate claims do not isolate a message
// that crashes its worker, because a worker runs several claims at once.
//
// The mark is not stored, but follows from the delivery count and the reason of the previous failure. A release that gives the
// message back must therefore have no reason of its own.
func (pc *NewClaim) RunsAlone(sub *record.Subscription) bool {
	return sub.Exhausted(pc.Claim.Attempt) && !sub.NoIsolation && pc.PreviousFailure() == cursors.ReasonClaimExpired
}

// PreviousFailure returns the reason for which the last delivery of the messages failed.
func (pc *NewClaim) PreviousFailure() string {
	return cursors.LastFailure(cursors.RetryReason(&pc.RevertTo))
}

// HandOver is what a dispatcher knows of its target when it claims a job.
type HandOver struct {
	// Watched asks for a call of StartWatcher.OnStarted.
	Watched bool
	// HasRoom means that the target has run as many jobs at once as it will have with this one.
	HasRoom bool
}

// excuse returns that of a job's claim, given the reason of its last delivery.
func (h *HandOver) excuse(reason string) record.Excuse {
	switch {
	case h == nil:
		return 0
	case h.HasRoom && cursors.IsNotStarted(reason):
		return record.ExcuseUnstartedWithRoom
	case h.Watched:
		return record.ExcuseUnstartedWatched
	}
	return record.ExcuseUnstarted
}
