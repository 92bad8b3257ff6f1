package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReaderGroupFacts is everything that the rules know about a reader group.
type ReaderGroupFacts struct {
	readers.Lag
	Now  queue.Millis
	Loss Loss
	// DefaultMaxLatency is as in Service.
	DefaultMaxLatency time.Duration
	// Trend is the flow since an earlier sample.
	Trend Flow

	expiry readerGroupExpiry
}

// Groups returns the facts about the monitored reader groups of a topic, and updates their histories.
func (s *Service) Groups(ctx context.Context, m *catalog.Map) ([]ReaderGroupFacts, error) {
	lags, err := s.Readers.Lags(ctx, m)
	if err != nil || len(lags) == 0 {
		return nil, err
	}
	writeCtx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	groups := make([]ReaderGroupFacts, len(lags))
	for i := range lags {
		f := &groups[i]
		f.Lag, f.Now, f.DefaultMaxLatency = lags[i], s.Readers.Clock.Millis(), s.DefaultMaxLatency
		h := historyOf[readerGroupHistory](f.Advisory, record.GroupHistoryTag)
		f.Loss, f.expiry = f.lossSince(h), f.expirySince(h.Expiry)
		h.Samples = f.usableSamples(h.Samples)
		f.Trend = f.flowSince(h.Samples)
		s.updateReaderGroupHistory(writeCtx, m, f, h)
	}
	return groups, nil
}

// asSubscription returns the facts that a group has in common with a subscription, so that the same rules judge both.
func (f *ReaderGroupFacts) asSubscription() diagnosis {
	facts := &Facts{Now: f.Now, Subscription: &record.Subscription{Created: f.Created}, DefaultMaxLatency: f.DefaultMaxLatency}
	facts.Subscription.MaxLatency = f.MaxLatency
	facts.Dropped, facts.LastDrop, facts.NewestDropped = f.Dropped, f.LastDrop, f.NewestDropped
	if f.Oldest != 0 {
		facts.OldestAge = f.Now.Sub(f.Oldest)
	}
	return diagnosis{Facts: facts}
}

// lossSince advances the stored loss. Truncations and purges are deliberate, so what they have added counts as dismissed.
func (f *ReaderGroupFacts) lossSince(h readerGroupHistory) Loss {
	loss := h.Loss
	deliberate := min(excess(f.Truncated, h.Truncated), excess(f.Dropped, loss.Total))
	loss.Total += deliberate
	loss.Dismissed += deliberate
	return loss.advance(f.asSubscription().Facts)
}

// Problems returns the problems of the reader group.
func (f *ReaderGroupFacts) Problems(topicName string) (problems []wire.Problem) {
	for _, p := range []*wire.Problem{f.dropped(topicName), f.behind(topicName)} {
		if p != nil {
			p.Group = f.Group
			p.Command = cmp.Or(p.Command, commandLine("group show", []string{topicName, f.Group}))
			problems = append(problems, *p)
		}
	}
	return problems
}

func (f *ReaderGroupFacts) dropped(topicName string) *wire.Problem {
	p := combine(f.droppedByRetention(), f.droppedByExpiry())
	if p == nil {
		return nil
	}
	p.Action += " If the group is unused, delete it. This problem is shown for a day, or until you dismiss it."
	if p.Severity != wire.SeverityError {
		p.Command = commandLine("group dismiss", []string{topicName, f.Group, wire.ProblemGroupDropped})
	}
	return p
}

func (f *ReaderGroupFacts) droppedByRetention() *wire.Problem {
	lost := f.Loss.recent(f.Now)
	if lost == 0 {
		return nil
	}
	var working queue.Millis
	if f.DroppedAhead == 0 { // the readers have passed the gap
		working = f.Now
	}
	return &wire.Problem{
		Code: wire.ProblemGroupDropped, Severity: f.asSubscription().lossSeverity(f.Loss.Since, f.Loss.At, working), Messages: lost,
		Cause:  fmt.Sprintf("The reader group %s has lost %s that the topic dropped unread.", f.Group, count(lost, "message")),
		Action: "Start the group's readers or add more, or lengthen the topic's retention.",
	}
}

// longestWait returns the age of the oldest unread message, which was not due before the group existed.
func (f *ReaderGroupFacts) longestWait() time.Duration {
	if f.Oldest == 0 {
		return 0
	}
	return f.Now.Sub(max(f.Oldest, f.Created))
}

// behind judges the messages that have exceeded the max_latency, as diagnosis.late does for a subscription.
func (f *ReaderGroupFacts) behind(topicName string) *wire.Problem {
	d := f.asSubscription()
	if f.longestWait() <= d.maxLatency() {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemGroupBehind, Severity: wire.SeverityWarning, Messages: f.Messages,
		Cause: fmt.Sprintf("The reader group %s is %s behind, and the oldest has waited for %s, which exceeds %s.",
			f.Group, count(f.Messages, "message"), FormatDuration(f.longestWait()), d.accepted()),
		Action: "Start the group's readers. If the group is unused, delete it.",
	}
	hasReaders := false
	switch silent := f.Now.Sub(f.LeasesEnd); {
	case f.LeasesEnd == 0:
		p.Cause += " The group has no members."
	case silent > queue.ClockSlack:
		p.Cause += fmt.Sprintf(" Its members have not responded for at least %s.", FormatDuration(silent))
	default:
		hasReaders = true
		p.Action = "Check that the readers make progress and store their checkpoints, or add more readers."
	}
	p.Action += " If the wait is expected, as for a nightly job, declare how long it may be: " +
		commandLine("group update", []string{topicName, f.Group}, "--max-latency", "DURATION")
	switch trend := f.Trend; {
	case f.Messages*minorShare <= trend.Finished:
		p.Cause += " Most messages have been read."
	case trend.drains():
		p.Cause += " The backlog is shrinking."
	case hasReaders && (trend.Window == 0 || trend.Window < d.trendWindow()/2 && trend.Arrived < minBacklog): // too early to tell
	default:
		p.Severity = wire.SeverityError
	}
	return p
}
