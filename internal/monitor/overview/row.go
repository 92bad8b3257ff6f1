package overview

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// row is a subscription, or a topic that has none or has problems of its own.
type row struct {
	topic        *shownTopic
	subscription *Subscription
	key          sortKey
	// value takes precedence over key if the rows are sorted by a field.
	value int64
}

// rank is the first part of a row's sort key. Cursors contain its values.
type rank uint8

// The ranks of errors end at lastErrorRank, and those of warnings at lastWarningRank. Each has one for every code in byHarm.
const (
	rankFailed      rank = 0 // the last check failed
	lastErrorRank        = rankFailed + rank(len(byHarm))
	lastWarningRank      = lastErrorRank + rank(len(byHarm))
	rankWaiting          = lastWarningRank + 1 // messages wait for a reason that does no harm yet
	rankHealthy          = rankWaiting + 1
)

func (r rank) hasProblem() bool { return r <= lastWarningRank }

// swapForCursor converts a rank to its number in a cursor, and back. Healthy rows keep the number that they have in the
// cursors of versions without rankWaiting.
func (r rank) swapForCursor() rank {
	if r.hasProblem() {
		return r
	}
	return rankWaiting + rankHealthy - r
}

// byHarm orders the problems of one severity: messages that are lost, then those that are stuck, then those that are late.
var byHarm = [...]string{
	wire.ProblemDropped, wire.ProblemUnreadable, wire.ProblemRetention,
	wire.ProblemDeadLetters, wire.ProblemTriggerFailing, wire.ProblemNoConsumer, wire.ProblemDeadLetterUnusable, wire.ProblemKeyBlocked,
	wire.ProblemWrongClock, wire.ProblemConsumerSilent,
	wire.ProblemFallingBehind, wire.ProblemKeyHeld, wire.ProblemInFlightLimit, wire.ProblemBackoff, wire.ProblemPaused,
}

func rankOf(t *shownTopic, s *Subscription) rank {
	if t.checkOf(s).Err != nil {
		return rankFailed
	}
	var problems []wire.Problem
	if s == nil {
		problems = t.ownProblems()
	} else {
		problems = s.Problems
	}
	worst := rankHealthy
	for _, p := range problems {
		if !p.Harmful() {
			if s != nil && s.Ready+s.InFlight+s.Delayed > 0 {
				worst = min(worst, rankWaiting)
			}
			continue
		}
		switch p.Code { // a rank of their own would change the cursors that other versions have issued
		case wire.ProblemUnconfirmed, wire.ProblemBacklogFull, wire.ProblemScheduleFailing, wire.ProblemJobsTimingOut:
			p.Code = wire.ProblemTriggerFailing
		case wire.ProblemResultTopicUnusable, wire.ProblemCompletionTopicUnusable:
			p.Code = wire.ProblemDeadLetterUnusable
		case wire.ProblemCursorAhead, wire.ProblemGroupDropped:
			p.Code = wire.ProblemDropped
		case wire.ProblemBackfillInterrupted:
			p.Code = wire.ProblemNoConsumer
		case wire.ProblemMessageHeld, wire.ProblemJobInterrupted, wire.ProblemHandlerOverdue:
			p.Code = wire.ProblemKeyHeld
		case wire.ProblemRateLimited, wire.ProblemBacklogNearlyFull, wire.ProblemGroupBehind:
			p.Code = wire.ProblemFallingBehind
		}
		first := lastErrorRank + 1
		if p.Severity == wire.SeverityError {
			first = rankFailed + 1
		}
		worst = min(worst, first+rank(max(0, slices.Index(byHarm[:], p.Code))))
	}
	return worst
}

func nameOf(s *Subscription) string {
	if s == nil {
		return ""
	}
	return s.Name
}

// checkedAt returns when the row's values were read or, if they never were, when that last failed.
func (r row) checkedAt() time.Time {
	check := r.topic.checkOf(r.subscription)
	if check.ReadAt.IsZero() {
		return check.AttemptedAt
	}
	return check.ReadAt
}

func (r row) age(now time.Time) float64 {
	return max(0, now.Sub(r.checkedAt())).Round(time.Millisecond).Seconds()
}

// addTo adds the row's own values to the totals, but not those of its topic, which other rows may share.
func (r row) addTo(totals *wire.OverviewTotals, now time.Time) {
	totals.Age = max(totals.Age, r.age(now))
	s := r.subscription
	if s == nil {
		return
	}
	totals.Subscriptions++
	if r.key.rank.hasProblem() {
		totals.WithProblems++
	}
	totals.Ready, totals.InFlight, totals.Delayed = totals.Ready+s.Ready, totals.InFlight+s.InFlight, totals.Delayed+s.Delayed
	if s.Finished.PerSecond != nil {
		totals.FinishRate += *s.Finished.PerSecond
	}
}

// render returns the row for a caller with a scope.
func (r row) render(now time.Time, scope record.Scope, index topicIndex) wire.OverviewRow {
	t, s := r.topic, r.subscription
	out := wire.OverviewRow{
		Topic: t.Name, Paused: t.Paused, Stored: t.Stored, TopicDelayed: t.Delayed, TopicDelayedMore: t.moreDelayed,
		ProduceRate: t.Produced.PerSecond,
		CheckedAt:   wire.Time(r.checkedAt().UnixMilli()), Age: r.age(now), SNSTopic: t.SNS, Notices: t.notices, Link: t.isLink(),
	}
	if err := t.checkOf(s).Err; err != nil {
		out.Error = wire.ErrorOf(err)
		out.Error.Message = scope.RedactText(out.Error.Message)
	}
	if s == nil {
		out.Problems = t.ownProblems()
		return out
	}
	out.Subscription, out.Queue, out.Paused, out.Problems = s.Name, s.Name == record.SQSSubscription, s.Paused, s.problemsFor(scope)
	out.Ready, out.ReadyIsUpperBound, out.InFlight, out.Delayed = s.Ready, s.UpperBound, s.InFlight, s.Delayed
	out.FinishRate, out.DeadLetterTopic = s.Finished.PerSecond, scope.Redact(s.deadLetterName)
	if s.HasOldest {
		out.OldestAge = new(s.OldestAge.Seconds())
	}
	if dead := index.deadLetterTopic(s); dead != nil {
		out.DeadLetterTopic = dead.listedName
	}
	if n, upperBound, ok := index.deadLetters(r); ok {
		out.DeadLetters, out.DeadLettersIsUpperBound = &n, upperBound
	}
	out.JobQueue, out.TimeLeft = s.jobQueue, s.timeLeft
	return out
}

// topicIndex finds the topics of a view, which are those that the caller may see.
type topicIndex struct {
	byID   map[queue.TopicID]*shownTopic
	byName map[string]*shownTopic
	// sources counts the subscriptions of each dead-letter topic.
	sources map[queue.TopicID]int
	shares  map[rowID]share
}

func indexTopics(shown []shownTopic, shares map[rowID]share) topicIndex {
	index := topicIndex{make(map[queue.TopicID]*shownTopic, len(shown)), make(map[string]*shownTopic, len(shown)), make(map[queue.TopicID]int), shares}
	for i := range shown {
		if t := &shown[i]; t.Name == t.listedName { // otherwise it may have been renamed out of the scope
			index.byID[t.ID], index.byName[t.Name] = t, t
			for _, s := range t.Subscriptions {
				index.sources[s.deadLetterID]++
			}
		}
	}
	return index
}

// deadLetterTopic returns the dead-letter topic of a subscription, or nil.
func (x topicIndex) deadLetterTopic(s *Subscription) *shownTopic {
	if t := x.byID[s.deadLetterID]; t != nil {
		return t
	}
	return x.byName[s.deadLetterName]
}
