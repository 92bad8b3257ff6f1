package catalog

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Policy is the effective scaling policy of a topic.
type Policy struct {
	// Min and Max bound the number of open segments.
	Min, Max int
	// Messages and Bytes are the target load of one segment, per second.
	Messages, Bytes int64
	// IgnoreCommits is that of Targets.
	IgnoreCommits bool
}

// Targets are the default target loads, per second and segment.
type Targets struct {
	Messages, Bytes int64
	// IgnoreCommits says that CommitTarget does not apply. Where a store does not limit the writes to one record, more
	// segments would only divide each group commit into more updates.
	IgnoreCommits bool
}

// defaultMaxSegments is the default of max_segments. At the default target it allows more than a million messages per
// second.
const defaultMaxSegments = 256

// CommitTarget is the target of commits per second for one segment. A DynamoDB partition has 1,000 write units per
// second, and an update of a head costs 1 to 4 of them.
const CommitTarget = 250

// CloudTargets returns the targets for segments in DynamoDB. They are about what a head can accept in small batches.
func CloudTargets() Targets { return Targets{Messages: 5_000, Bytes: 5 << 20} }

// LocalTargets returns the targets for segments that share one disk, where a split helps only once a single head is the
// bottleneck.
func LocalTargets() Targets { return Targets{Messages: 200_000, Bytes: 256 << 20, IgnoreCommits: true} }

// Policy returns a topic's scaling policy with the defaults filled in.
func (s *Service) Policy(m *Map) Policy {
	c := m.Topic.Config
	return Policy{
		Min: c.MinSegments, Max: cmp.Or(c.MaxSegments, max(defaultMaxSegments, c.MinSegments)),
		Messages: cmp.Or(c.TargetMessages, s.targets.Messages), Bytes: cmp.Or(c.TargetBytes, s.targets.Bytes),
		IgnoreCommits: s.targets.IgnoreCommits,
	}
}

// Score returns the load of a segment relative to its target. The commit rate counts only if commits are small: a batch
// with many keys goes to every segment, so more segments would not reduce the commits of each.
func (p Policy) Score(r record.Rate) float64 {
	const smallCommit = 8 // messages per commit
	messages, bytes, commits := float64(r.Messages), float64(r.Bytes), float64(r.Commits)
	score := max(messages/float64(p.Messages), bytes/float64(p.Bytes))
	if !p.IgnoreCommits && messages <= smallCommit*commits {
		score = max(score, commits/CommitTarget)
	}
	return score
}

// ObserveCommit inspects the head that a commit returned. It requests a rebalance if the load exceeds the target, and a
// retention pass if the segment exceeds the topic's size limit. Otherwise it makes no store call.
func (s *Service) ObserveCommit(ctx context.Context, m *Map, head *record.Head) {
	if head != nil && s.Policy(m).overTarget(head) {
		s.RequestRebalance(ctx, m, false)
	}
	if head != nil && overSizeLimit(m, head) {
		s.requestRetention(ctx, m)
	}
}

// overTarget reports whether the rate of a head's tail exceeds the target. It compares only the times within the tail,
// because the clocks of other processes may differ.
func (p Policy) overTarget(head *record.Head) bool {
	n := len(head.Tail)
	if n == 0 {
		return false
	}
	rate, ok := head.RecentRate(head.Tail[n-1].VisibleAt())
	if !ok {
		// Group commits of very many producers roll the tail before it is long enough. The leader can measure the load.
		return len(head.Producers) > queue.MaxHeadProducers/4
	}
	return p.Score(rate) > 1
}

// Busy reports whether a head's tail is filling quickly, at more than half of a target. Such a head should not be rolled
// early: each roll blocks its commits, and ObserveCommit needs a long tail to notice that the load exceeds the target.
func (p Policy) Busy(head *record.Head) bool {
	rate, ok := head.BurstRate()
	return ok && max(p.Score(rate), float64(rate.Commits)/CommitTarget) > 0.5
}
