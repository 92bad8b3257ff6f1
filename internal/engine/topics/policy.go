package topics

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Policy is the effective scaling policy of a topic.
type Policy struct {
	// Min and Max bound the number of open segments.
	Min, Max int
	// Messages and Bytes are the target load of one segment, per second.
	Messages, Bytes int64
}

// Targets are the default target loads, per second and segment.
type Targets struct {
	Messages, Bytes int64
}

// defaultMaxSegments is the default of max_segments: enough for more than a million messages per second at the
// default target.
const defaultMaxSegments = 256

// CommitTarget is the target of commits per second for one segment. A DynamoDB partition has 1,000 write units per second,
// and an update of a head costs 1 to 4 of them.
const CommitTarget = 250

// CloudTargets are for segments in DynamoDB, and about what a head can take in small batches.
func CloudTargets() Targets { return Targets{Messages: 5_000, Bytes: 5 << 20} }

// LocalTargets are for segments that share one disk, where a split does not help until a single head is the bottleneck.
func LocalTargets() Targets { return Targets{Messages: 200_000, Bytes: 256 << 20} }

// Policy fills in the defaults of a topic's scaling policy.
func (s *Service) Policy(m *Map) Policy {
	c := m.Topic.Config
	return Policy{
		Min: c.MinSegments, Max: cmp.Or(c.MaxSegments, max(defaultMaxSegments, c.MinSegments)),
		Messages: cmp.Or(c.TargetMessages, s.targets.Messages), Bytes: cmp.Or(c.TargetBytes, s.targets.Bytes),
	}
}

// Score is the load of a segment relative to its target. Commits count only if they have few messages: a batch of many keys
// goes to every segment, so that more segments would not reduce the number of commits of each.
func (p Policy) Score(r record.Rate) float64 {
	const few = 8 // messages per commit
	messages, bytes, commits := float64(r.Messages), float64(r.Bytes), float64(r.Commits)
	score := max(messages/float64(p.Messages), bytes/float64(p.Bytes))
	if messages <= few*commits {
		score = max(score, commits/CommitTarget)
	}
	return score
}

// ObserveCommit checks a head after a commit whose first message is at first, without a store call. It requests a rebalance of the topic
// if the load exceeds the target, and a visit of the compactor if the topic's retention has something new to look at. pressed means
// that the store has been throttling.
func (s *Service) ObserveCommit(ctx context.Context, m *Map, head *record.Head, first queue.Offset, pressed bool) {
	if pressed || head != nil && s.Policy(m).fast(head) {
		s.RequestRebalance(ctx, m, pressed)
	}
	if head != nil && (overfull(m, head) || refilled(m, head, first)) {
		s.alertRetention(ctx, m)
	}
}

// fast reports whether the rate of a head's tail exceeds the target. It compares times of the tail only, because other
// processes' clocks may differ.
func (p Policy) fast(head *record.Head) bool {
	n := len(head.Tail)
	if n == 0 {
		return false
	}
	pace, ok := head.RecentRate(head.Tail[n-1].VisibleAt())
	return ok && p.Score(pace) > 1
}

// RequestRebalance asks the leader to rebalance a topic, and wakes it. It writes at most once in a while for each topic. Errors are
// ignored, because the next commit under load asks again.
func (s *Service) RequestRebalance(ctx context.Context, m *Map, pressed bool) {
	if !s.alerts.due(m.ID(), s.clock(), pressed) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), alertTimeout)
	defer cancel()
	w := s.newRequest(m)
	found := meta.Absent() // must not replace a request that has Pressed set
	if pressed {
		w.LastContention, found = w.Written, meta.Any()
	}
	if s.requestRebalance(ctx, w, found) == nil {
		s.wakeLeader()
	}
}

func (s *Service) newRequest(m *Map) *record.RebalanceRequest {
	return &record.RebalanceRequest{Topic: m.ID(), Name: m.Name, Written: s.clock.Millis()}
}

// requestRebalance puts a request, unless there is one that found does not allow to replace.
func (s *Service) requestRebalance(ctx context.Context, w *record.RebalanceRequest, found meta.Condition) error {
	_, err := s.meta.Apply(ctx, meta.Put{Record: w, If: found, Version: meta.NewVersion(s.ids)})
	if meta.IsConditionFailed(err, meta.ReasonExists) {
		return nil
	}
	return err
}

func (s *Service) wakeLeader() {
	if s.wake != nil {
		s.wake()
	}
}
