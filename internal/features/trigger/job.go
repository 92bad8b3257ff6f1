package trigger

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// job is a group of claimed messages that occupies one unit of the trigger's concurrency. It is usually delivered as
// one batch.
type job struct {
	messages []Message
	bytes    int64
	// windowEnd is the end of the job's batch window, or 0 once the job accepts no more messages. expires is when its
	// earliest claim expires.
	windowEnd, expires queue.Millis
	// extendAt is when to extend the job's claims. It is 0 during an extension, and after the claims are lost.
	extendAt queue.Millis
	// excuse is sent with the extensions, and excusing is set while one of those is in flight.
	excuse   record.Excuse
	excusing bool
	// heldUntil is like expires, but ignores claims that are lost. acksExpire is the same for the acks that are piggybacked on the
	// job's claim in flight. Both are 0 if there are none.
	heldUntil, acksExpire queue.Millis
	// ownExpiries has each expiry that the dispatcher has set, or attempted to set, for the messages of an SQS queue. Any
	// other expiry is the handler's. It is nil for other subscriptions.
	ownExpiries []queue.Millis
	claiming    bool
	// subscription is the ID under which the job was claimed. suspect is set if its next batch is expected to fail.
	subscription queue.SubscriptionID
	suspect      bool
	// probe is the scope of the job's message if it was claimed during a cooldown. neverFailed is set if that message
	// has never failed, and early if the probe was restricted to a scope narrower than allMessages.
	probe              scope
	neverFailed, early bool
	// swept is set if the job was claimed by a sweep, or as a neighbor of a successful probe.
	swept bool
	// isolatedSince is when the job first waited to make the trigger's only call.
	isolatedSince queue.Millis
	// failedInARow counts the job's failed calls since its last successful one.
	failedInARow int
	// These fields describe the job's call. cancel is nil unless the call is running, and configModified identifies the
	// trigger config that the call uses.
	started, configModified queue.Millis
	cancel                  context.CancelFunc
	// endCall is like cancel, but lets the results be stored. The call has the first called messages.
	endCall context.CancelFunc
	called  int
	// cancelled has the messages whose jobs are known to be cancelled.
	cancelled []queue.MessageID
}

// waiting reports whether the job is neither claiming nor in a call.
func (j *job) waiting() bool { return !j.claiming && j.cancel == nil }

// isProbe reports whether the job may be delivered during a cooldown.
func (j *job) isProbe() bool { return j.probe != noScope || j.swept }

// representsKey reports whether the job counts as the one job allowed for its first message's key: it is running, or it
// is not suspect.
func (j *job) representsKey() bool { return len(j.messages) > 0 && (!j.suspect || j.cancel != nil) }

// claimExpiring reports whether another dispatcher may soon claim the job's messages, for example because this process
// was frozen.
func (j *job) claimExpiring(now queue.Millis) bool { return expiresSoon(j.expires, now) }

func expiresSoon(expires, now queue.Millis) bool { return expires.Sub(now) < minClaimDuration/4 }

// jobList holds all messages that a dispatcher has claimed or is claiming.
type jobList struct {
	all []*job
	// running counts the jobs in a call.
	running int
}

func (l *jobList) add(j *job) { l.all = append(l.all, j) }

func (l *jobList) remove(j *job) {
	l.all = slices.DeleteFunc(l.all, func(o *job) bool { return o == j })
}

func (l *jobList) count(match func(*job) bool) (n int) {
	for _, j := range l.all {
		if match(j) {
			n++
		}
	}
	return n
}

// bytes returns the size of the claimed bodies.
func (l *jobList) bytes() (total int64) {
	for _, j := range l.all {
		total += j.bytes
	}
	return total
}

// openWindow returns the first job whose batch window is open, or nil.
func (l *jobList) openWindow() *job {
	if i := slices.IndexFunc(l.all, func(j *job) bool { return j.windowEnd != 0 }); i >= 0 {
		return l.all[i]
	}
	return nil
}

func (l *jobList) endCall(j *job) {
	j.cancel = nil
	l.running--
}

func (l *jobList) runningSuspects() int {
	return l.count(func(j *job) bool { return j.suspect && j.cancel != nil })
}

// slowSuspects counts the calls with suspects that have been running for at least quickCall.
func (l *jobList) slowSuspects(now queue.Millis) int {
	return l.count(func(j *job) bool { return j.suspect && j.cancel != nil && now.Sub(j.started) >= quickCall })
}

func (l *jobList) swept() int { return l.count(func(j *job) bool { return j.swept }) }

// closeWindows lets the jobs be delivered without waiting for more messages.
func (l *jobList) closeWindows() {
	for _, j := range l.all {
		j.windowEnd = 0
	}
}
