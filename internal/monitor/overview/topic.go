package overview

import (
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Check describes the last attempt to read a topic or a subscription.
type Check struct {
	// ReadAt is when the values were read or confirmed, or zero if no attempt has succeeded.
	ReadAt time.Time
	// AttemptedAt is when the last attempt began, or zero if there was none. Err is its error.
	AttemptedAt time.Time
	Err         error

	sequence uint64
	timedOut bool
}

// Topic holds the last values read for a topic. A Topic in the cache is never modified: a check replaces it.
type Topic struct {
	Check
	ID   queue.TopicID
	Name string
	// jobQueueID is the ID of the job queue to which the topic belongs, if any.
	jobQueueID queue.TopicID
	// Stored and Bytes count what the topic keeps. Delayed counts up to 10,000 messages that are not visible yet.
	Stored, Bytes, Delayed uint64
	// delayedBytes is the size of the delayed messages that were counted.
	delayedBytes uint64
	// keepsConsumed is the topic's retention.consumed.
	keepsConsumed time.Duration
	// retained is Stored without the messages past the retention age. It is set only if there is no subscription.
	retained uint64
	// problems are those that no subscription reports.
	problems []topicProblem
	notices  []wire.Notice
	// Groups has the reader groups, ordered by name.
	Groups []diagnose.ReaderGroupFacts
	// Produced is the rate at which messages enter the topic.
	Produced Rate
	// Subscriptions has the first of the topic's SubscriptionCount subscriptions, ordered by name. Some may not have
	// been checked yet.
	Subscriptions     []*Subscription
	SubscriptionCount int

	// The flags are adjacent to save memory.
	Paused, SNS bool
	// moreDelayed means that Delayed and delayedBytes are lower bounds.
	moreDelayed bool
	// hasDamagedSubscriptions means that there are further subscriptions, whose records cannot be read.
	hasDamagedSubscriptions bool
	// groupsRuledOut means that discoverGroups has found no reader group.
	groupsRuledOut bool
	// unbounded is catalog.Map.Unbounded.
	unbounded bool
	// quiet means that the last check found no backlog and no problem, and that no write is known to have followed.
	quiet bool
	// confirmable means that a quiet topic's values change only through writes that the activity index records.
	confirmable bool
	// delayedUncounted means that the last check has kept the earlier count of delayed messages.
	delayedUncounted bool

	// changedAt is when a check last found other counts or problems than the one before.
	changedAt queue.Millis
	// activeAt is the last time at which the topic is known to have received a message or needed attention.
	activeAt queue.Millis
}

// Subscription holds the last values read for a subscription. Like a Topic, it is never modified.
type Subscription struct {
	Check
	Name string
	// Created distinguishes the subscription from an earlier one with the same name.
	Created queue.Millis
	// oldestClaimable is as in backlog.Progress.
	oldestClaimable queue.Millis

	// Ready to HasOldest are as in backlog.Status.
	Ready, InFlight, Delayed uint64
	OldestAge                time.Duration
	UpperBound, HasOldest    bool
	// Paused is true if the subscription or its topic is paused.
	Paused bool
	// unconfirmed means that the SNS subscriber has yet to confirm.
	unconfirmed bool
	// drained means that the subscription has certainly finished every message.
	drained bool
	// lost is the result of diagnose.Facts.HasRecentLoss.
	lost bool
	// dormant is the result of isDormant.
	dormant bool
	// Finished is the rate at which messages leave the subscription.
	Finished Rate
	// timeLeft and jobQueue are as in wire.OverviewRow.
	timeLeft float64
	jobQueue *wire.JobQueueSummary
	// Problems have no Message and no Detail.
	Problems []wire.Problem
	// Trigger is nil without a trigger.
	Trigger *trigger.Health
	// subscriber is set for an SNS subscription. It has no policies, which can be large.
	subscriber *record.SNSSubscription

	// redacted is set if Problems may name another topic.
	redacted *redactedProblems

	deadLetterID   queue.TopicID
	deadLetterName string
	// dependsOn has the subjects of the activity index that can give the subscription a problem without changing it.
	dependsOn []queue.TopicID
	baseline  baseline
}

// redactedProblems are a subscription's problems without the name of another topic.
type redactedProblems struct {
	name     string
	problems []wire.Problem
}

// problemsFor returns the problems as a caller with a scope may see them.
func (s *Subscription) problemsFor(scope record.Scope) []wire.Problem {
	if s.redacted != nil && !scope.Covers(s.redacted.name) {
		return s.redacted.problems
	}
	return s.Problems
}

// needsAttention reports whether the topic had unfinished messages or problems when it was read.
func (t *Topic) needsAttention() bool {
	return t.Delayed > 0 || t.hasOwnWork() || slices.ContainsFunc(t.Subscriptions, func(s *Subscription) bool {
		return s.Ready+s.InFlight+s.Delayed > 0 || len(s.Problems) > 0 || s.awaitsCommand()
	})
}

// awaitsCommand reports whether a backfill depends on a command, whose interruption no write would show.
func (s *Subscription) awaitsCommand() bool {
	return s.jobQueue != nil && slices.Contains([]string{wire.JobQueueSending, wire.JobQueueCancelling, wire.JobQueueRemoving}, s.jobQueue.State)
}

// dependsOn returns the dependencies of all subscriptions. It may repeat some.
func (t *Topic) dependsOn() (all []queue.TopicID) {
	for _, s := range t.Subscriptions {
		all = append(all, s.dependsOn...)
	}
	return all
}

// withSubscriptions returns a copy of the topic with only its first n subscriptions.
func (t *Topic) withSubscriptions(n int) *Topic {
	out := *t
	out.Subscriptions = slices.Clone(t.Subscriptions[:n])
	return &out
}

// subscription returns the subscription with a name, or nil.
func (t *Topic) subscription(name string) *Subscription {
	i, ok := slices.BinarySearchFunc(t.Subscriptions, name, func(s *Subscription, name string) int { return strings.Compare(s.Name, name) })
	if !ok {
		return nil
	}
	return t.Subscriptions[i]
}

// unfinished counts the topic's messages that its slowest subscription has not finished, or all of them if it has no
// subscription. ok is false if some values have not been read.
func (t *Topic) unfinished() (messages uint64, ok bool) {
	if t.SubscriptionCount == 0 {
		return t.retained, !t.ReadAt.IsZero()
	}
	for _, s := range t.Subscriptions {
		if s.ReadAt.IsZero() {
			return 0, false
		}
		messages = max(messages, s.Ready+s.InFlight+s.Delayed)
	}
	return messages, len(t.Subscriptions) == t.SubscriptionCount
}
