package overview

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// discoverGroups looks for reader groups that were already dead at an upgrade, until it has found that a topic has none. Only a
// topic that is older than this process and has had messages can have one that matters. Where calls are paid, processes are
// short-lived and would keep repeating the query, so it is not made.
func (r *checker) discoverGroups(ctx context.Context, st *topics.Status, t *Topic) (err error) {
	if r.limits.paidCalls || t.groupsRuledOut || st.Topic.IsMonitored(record.MonitoredGroups) || st.Topic.Created >= r.cache.started {
		return nil
	}
	if st.Archived == 0 && !slices.ContainsFunc(st.Heads(), func(h *record.Head) bool { return h.Next > 0 }) {
		return nil
	}
	t.groupsRuledOut, err = r.Diagnose.Readers.Discover(ctx, st.Map)
	return err
}

// checkOwnProblems returns the problems of a topic, its reader groups and its schedules, errors first.
func (r *checker) checkOwnProblems(ctx context.Context, m *catalog.Map, groups []diagnose.ReaderGroupFacts) ([]topicProblem, error) {
	var usage quota.Usage
	failures, err := r.Schedules.Failures(ctx, m)
	if err == nil && len(m.Subscriptions) == 0 { // otherwise the subscriptions report the backlog
		usage, err = r.Diagnose.Quota.Usage(ctx, m)
	}
	if err != nil {
		return nil, err
	}
	problems := withSubject(Subject{}, diagnose.WithoutSubscriptions(m.Topic, usage, len(groups) > 0))
	if p := diagnose.ExpiredDelayedProblem(m.Topic, r.cache.clock.Millis()); p != nil && len(m.Subscriptions) == 0 {
		problems = append(problems, topicProblem{Subject{}, *p})
	}
	if pending := topics.ExportLimits(m.Topic.PendingRetention()); pending != nil {
		problems = append(problems, topicProblem{Subject{}, diagnose.RetentionKeptProblem(m.Name, pending)})
	}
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
	return len(t.problems) > 0 || slices.ContainsFunc(t.Groups, func(g diagnose.ReaderGroupFacts) bool { return g.Messages+g.ExpiredInDoubt.Messages > 0 })
}
