package topics

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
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

// ObserveCommit inspects the head that a commit returned; first is the offset of the commit's first message. It
// requests a rebalance if the load exceeds the target or the store has been throttling, and a retention pass if the
// topic's retention has new work. Otherwise it makes no store call.
func (s *Service) ObserveCommit(ctx context.Context, m *Map, head *record.Head, first queue.Offset, throttled bool) {
	if throttled || head != nil && s.Policy(m).overTarget(head) {
		s.RequestRebalance(ctx, m, throttled)
	}
	if head != nil && (overSizeLimit(m, head) || refilled(m, head, first)) {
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

// RequestRebalance asks the leader to rebalance a topic, and wakes it. Its writes are rate-limited per topic. Errors
// are ignored, because the next commit under load asks again.
func (s *Service) RequestRebalance(ctx context.Context, m *Map, throttled bool) {
	if !s.rebalanceLimiter.allow(m.ID(), s.clock(), throttled) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	request := s.newRebalanceRequest(m)
	cond := meta.Absent() // must not replace a request that reports throttling
	if throttled {
		request.LastContention, cond = request.Written, meta.Any()
	}
	if s.putRebalanceRequest(ctx, request, cond) == nil {
		s.wakeLeader()
	}
}

func (s *Service) newRebalanceRequest(m *Map) *record.RebalanceRequest {
	return &record.RebalanceRequest{Topic: m.ID(), Name: m.Name, Written: s.clock.Millis()}
}

// putRebalanceRequest writes a request if cond holds. An existing request that cond protects is not an error.
func (s *Service) putRebalanceRequest(ctx context.Context, request *record.RebalanceRequest, cond meta.Condition) error {
	_, err := s.meta.Apply(ctx, meta.Put{Record: request, If: cond, Version: meta.NewVersion(s.ids)})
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

const (
	// requestInterval is the minimum time between two requests of a process for one topic. throttledRequestInterval
	// applies instead while the store is throttling.
	requestInterval          = 20 * time.Second
	throttledRequestInterval = 5 * time.Second
	// requestTimeout bounds the write of a request, because a commit waits for it.
	requestTimeout = 2 * time.Second
)

// requestLimiter limits how often this process requests background work for each topic. It is safe for concurrent use.
type requestLimiter struct {
	mu   sync.Mutex // guards last
	last lru.Unsynchronized[queue.TopicID, time.Time]
}

func newRequestLimiter() *requestLimiter {
	return &requestLimiter{last: lru.NewUnsynchronized[queue.TopicID, time.Time](lru.FleetSize, nil)}
}

// allow reports whether a request may be sent now, and if so records it.
func (a *requestLimiter) allow(id queue.TopicID, now time.Time, throttled bool) bool {
	wait := requestInterval
	if throttled {
		wait = throttledRequestInterval
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if last, ok := a.last.Peek(id); ok && now.Sub(last) < wait {
		return false
	}
	a.last.Add(id, now)
	return true
}
