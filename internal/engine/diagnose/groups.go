package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// GroupFacts is everything that the rules know about a reader group.
type GroupFacts struct {
	readers.Lag
	Now  queue.Millis
	Loss Loss
}

// Groups returns the facts about the monitored reader groups of a topic, and updates their histories.
func (s *Service) Groups(ctx context.Context, m *topics.Map) ([]GroupFacts, error) {
	lags, err := s.Readers.Lags(ctx, m)
	if err != nil || len(lags) == 0 {
		return nil, err
	}
	writeCtx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	groups := make([]GroupFacts, len(lags))
	for i := range lags {
		f := &groups[i]
		f.Lag, f.Now = lags[i], s.Readers.Clock.Millis()
		h := groupHistoryOf(f.Advisory)
		f.Loss = h.Loss.advance(f.asSubscription().Facts)
		s.updateGroupHistory(writeCtx, m, f, h)
	}
	return groups, nil
}

// asSubscription returns the facts that a group has in common with a subscription, so that the same rules judge both.
func (f *GroupFacts) asSubscription() diagnosis {
	facts := &Facts{Now: f.Now, Subscription: &record.Subscription{Created: f.Created}}
	facts.Dropped, facts.LastDrop, facts.NewestDropped = f.Dropped, f.LastDrop, f.NewestDropped
	if f.Oldest != 0 {
		facts.OldestAge = f.Now.Sub(f.Oldest)
	}
	return diagnosis{Facts: facts}
}

// GroupProblems returns the problems of a reader group.
func (s *Service) GroupProblems(f *GroupFacts, topicName string) (problems []wire.Problem) {
	for _, p := range []*wire.Problem{f.dropped(topicName), f.behind(cmp.Or(s.DefaultMaxLatency, queue.DefaultMaxLatency))} {
		if p != nil {
			p.Group = f.Group
			p.Command = cmp.Or(p.Command, commandLine("group show", []string{topicName, f.Group}))
			problems = append(problems, *p)
		}
	}
	return problems
}

func (f *GroupFacts) dropped(topicName string) *wire.Problem {
	lost := f.Loss.recent(f.Now)
	if lost == 0 {
		return nil
	}
	var working queue.Millis
	if f.DroppedAhead == 0 { // the readers have passed the gap
		working = f.Now
	}
	p := &wire.Problem{
		Code: wire.ProblemGroupDropped, Severity: f.asSubscription().lossSeverity(f.Loss.Since, f.Loss.At, working), Messages: lost,
		Cause: fmt.Sprintf("The reader group %s has lost %s that the topic dropped unread.", f.Group, count(lost, "message")),
		Action: "Start the group's readers or add more, or lengthen the topic's retention. If the group is unused, delete it. " +
			"This problem is shown for a day, or until you dismiss it.",
	}
	if p.Severity != wire.SeverityError {
		p.Command = commandLine("group dismiss", []string{topicName, f.Group, wire.ProblemGroupDropped})
	}
	return p
}

// behind is an error only if the readers have crashed. A group cannot declare a max_latency, and one whose readers leave
// between runs may be late by design.
func (f *GroupFacts) behind(limit time.Duration) *wire.Problem {
	if f.Oldest == 0 {
		return nil
	}
	wait := f.Now.Sub(max(f.Oldest, f.Created))
	if wait <= limit {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemGroupBehind, Severity: wire.SeverityWarning, Messages: f.Messages,
		Cause:  fmt.Sprintf("The reader group %s is %s behind, and the oldest has waited for %s.", f.Group, count(f.Messages, "message"), FormatDuration(wait)),
		Action: "Start the group's readers. If the group is unused, delete it.",
	}
	switch silent := f.Now.Sub(f.LeasesEnd); {
	case f.LeasesEnd == 0:
		p.Cause += " The group has no members."
	case silent > queue.ClockSlack:
		p.Severity = wire.SeverityError
		p.Cause += fmt.Sprintf(" Its members have not responded for at least %s.", FormatDuration(silent))
	default:
		p.Action = "Check that the readers make progress and store their checkpoints, or add more readers."
	}
	return p
}
