package diagnose

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// groupLossContinuesFor is how long after it last grew the loss of a reader group is an error.
const groupLossContinuesFor = 15 * time.Minute

// GroupFacts is everything that the rules know about a reader group.
type GroupFacts struct {
	readers.Lag
	Now queue.Millis
	// LostAt is when the monitor last saw Dropped grow, or 0.
	LostAt queue.Millis
}

// GroupProblems returns the problems of a reader group.
func (s *Service) GroupProblems(f *GroupFacts, topicName string) (problems []wire.Problem) {
	for _, p := range []*wire.Problem{f.dropped(), f.behind(cmp.Or(s.DefaultMaxLatency, queue.DefaultMaxLatency))} {
		if p != nil {
			p.Command = commandLine("group show", []string{topicName, f.Group})
			problems = append(problems, *p)
		}
	}
	return problems
}

func (f *GroupFacts) dropped() *wire.Problem {
	continues := f.LostAt != 0 && f.Now.Sub(f.LostAt) < groupLossContinuesFor
	if !continues && f.DroppedAhead == 0 {
		return nil
	}
	p := &wire.Problem{
		Code: wire.ProblemGroupDropped, Severity: wire.SeverityWarning, Messages: f.Dropped,
		Cause:  fmt.Sprintf("The reader group %s has lost %s that the topic dropped unread.", f.Group, count(f.Dropped, "message")),
		Action: "Start the group's readers or add more, or lengthen the topic's retention. If the group is unused, delete it.",
	}
	if continues {
		p.Severity = wire.SeverityError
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
