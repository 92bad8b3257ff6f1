package overview

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/engine/diagnose"
	"github.com/spillway-mq/spillway/internal/engine/quota"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// checkOwnProblems returns the problems of a topic, its reader groups and its schedules, errors first.
func (r *checker) checkOwnProblems(ctx context.Context, m *topics.Map, groups []diagnose.GroupFacts) ([]topicProblem, error) {
	var usage quota.Usage
	failures, err := r.Schedules.Failures(ctx, m)
	if err == nil && len(m.Subscriptions) == 0 { // otherwise the subscriptions report the backlog
		usage, err = r.Diagnose.Quota.Usage(ctx, m)
	}
	if err != nil {
		return nil, err
	}
	problems := withSubject(Subject{}, diagnose.WithoutSubscriptions(m.Topic, usage, len(groups) > 0))
	for i := range groups {
		problems = append(problems, withSubject(Subject{KindReaderGroup, groups[i].Group}, groups[i].Problems(m.Name))...)
	}
	for _, f := range failures {
		problems = append(problems, topicProblem{Subject{KindSchedule, f.Name}, diagnose.ScheduleProblem(f, m.Name)})
	}
	order := []string{wire.SeverityError, wire.SeverityWarning}
	slices.SortStableFunc(problems, func(a, b topicProblem) int { return slices.Index(order, a.Severity) - slices.Index(order, b.Severity) })
	return problems, nil
}

// hasOwnWork reports whether the topic needs checks whatever its subscriptions do.
func (t *Topic) hasOwnWork() bool {
	return len(t.problems) > 0 || slices.ContainsFunc(t.Groups, func(g diagnose.GroupFacts) bool { return g.Messages > 0 })
}
