package record

import "time"

// Policy is all that the code in internal/core knows of a subscription's trigger, completion topic and job queue. A feature that changes
// delivery sets one of its fields, or adds one that names the effect. tools/checks keeps the core from reading those settings itself.
type Policy struct {
	// Dispatched says that one dispatcher makes all claims, instead of competing consumers.
	Dispatched bool
	// LongClaims says that each claim is a job which may run for hours, and which is settled by a process other than its dispatcher.
	LongClaims bool
	// Forwards says that the dispatcher appends the messages to another topic.
	Forwards bool
	// DispatcherFilterBytes is the size of a filter that only the dispatcher can apply, or 0 if there is none.
	DispatcherFilterBytes int
	// CountsOutcomes says that every ack has further writes: those of EndJobs.
	CountsOutcomes bool
	// IndexesAcks says that even an ack without a result is written to the job index.
	IndexesAcks bool
	// Cancellable says that messages have cancel marks, and KeepsProgress that their consumers can store progress.
	Cancellable, KeepsProgress bool
	// ReportsEnd says that a claim which reaches the end of a sealed topic must report that before it responds.
	ReportsEnd bool
	// MayReplay says that a seek has begun a further round, which may reach jobs that have ended before.
	MayReplay bool

	trigger *Trigger
}

// Policy derives the subscription's policy. It allocates nothing, so callers need not keep a copy that could become stale.
func (s *Subscription) Policy() Policy {
	return Policy{
		Dispatched:            s.Trigger != nil,
		LongClaims:            s.Trigger.IsAsync(),
		Forwards:              s.Trigger != nil && s.Trigger.Topic != "",
		DispatcherFilterBytes: s.Trigger.FilterBytes(),
		CountsOutcomes:        s.CountsJobs(),
		IndexesAcks:           s.JobQueue && s.ResultLookup > 0,
		Cancellable:           s.JobQueue,
		KeepsProgress:         s.JobQueue,
		ReportsEnd:            s.AwaitsAnnouncement(),
		MayReplay:             s.Round.Number > 1,
		trigger:               s.Trigger,
	}
}

// DispatcherName returns the name under which the dispatcher is listed as a consumer. It requires Dispatched.
func (p Policy) DispatcherName() string { return p.trigger.ConsumerName() }

// ReleaseDelay returns how long a message waits after a release that names no delay. The handler of a long claim releases in place of
// its dispatcher, and so gets the same delay.
func (s *Subscription) ReleaseDelay(attempt uint32) time.Duration {
	if s.Policy().LongClaims {
		return s.TriggerRetryDelay(attempt)
	}
	return s.RetryDelay(attempt)
}
