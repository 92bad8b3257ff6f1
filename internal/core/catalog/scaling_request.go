package catalog

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file asks the leader for splits. On Lambda a thousand processes notice the same overload, so the stored records
// limit the rate: only the process whose conditional write succeeds wakes the leader.

const (
	// requestInterval is the minimum time between two requests for one topic. contendedInterval applies instead while
	// claims conflict, and reportInterval while a segment is throttled.
	requestInterval   = 20 * time.Second
	contendedInterval = 5 * time.Second
	reportInterval    = 500 * time.Millisecond
	// SustainedThrottling is how long a segment must have been throttled to be split.
	SustainedThrottling = reportInterval
	// maxReportGap is the time without a report after which throttling counts as having ended.
	maxReportGap = 3 * time.Second
	// requestTimeout bounds the store calls of a request, because a commit waits for them.
	requestTimeout = 2 * time.Second
)

// RequestRebalance asks the leader to rebalance a topic and wakes it, unless any process has done so recently. contended
// means that claims are conflicting. Errors are ignored, because the next commit under load asks again.
func (s *Service) RequestRebalance(ctx context.Context, m *Map, contended bool) {
	interval := requestInterval
	if contended {
		interval = contendedInterval
	}
	if !s.rebalanceLimiter.allow(m.ID(), s.clock(), interval) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	s.renewRequest(ctx, m, contended, interval)
}

// ReportThrottling extends a throttle report if cause is a meta.HotPartition of one of the topic's open
// segments. Once the segment has been throttled for SustainedThrottling, it wakes the leader. For any other cause, or
// nil, it makes no store call. Errors are ignored, because the next throttled write reports again.
func (s *Service) ReportThrottling(ctx context.Context, m *Map, cause error) {
	hot, ok := meta.AsHotPartition(cause)
	if !ok {
		return
	}
	seg := m.Segment(record.SegmentOfPK(hot.PK))
	if seg == nil || seg.Sealed != 0 || !s.reportLimiter.allow(m.ID(), s.clock(), SustainedThrottling) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	if s.extendReport(ctx, m, seg, hot.Lasted) < SustainedThrottling {
		return
	}
	interval := reportInterval
	if !s.CanSplit(m, seg) {
		interval = requestInterval // the throttling may last for hours
	}
	s.renewRequest(ctx, m, true, interval)
}

// CanSplit reports whether a segment has several slots, and its topic has fewer than its maximum of segments.
func (s *Service) CanSplit(m *Map, seg *record.Segment) bool {
	return seg.Range.Len() > 1 && len(m.Open) < s.Policy(m).Max
}

// extendReport brings a segment's throttle report up to date, and returns for how long the segment has been throttled.
// It returns 0 unless this call wrote the report.
func (s *Service) extendReport(ctx context.Context, m *Map, seg *record.Segment, lasted time.Duration) time.Duration {
	now := s.clock.Millis()
	report := &record.RebalanceRequest{Topic: record.ThrottleSubject(m.ID(), seg.ID), Name: m.Name, Written: now.Add(-lasted), LastContention: now}
	// Read first: the failed writes of all instances would throttle the partition of the reports too.
	stored, version, err := meta.Fetch[*record.RebalanceRequest](ctx, s.meta, report.Key())
	cond := meta.At(version)
	switch {
	case queue.Is(err, queue.KindNotFound):
		cond = meta.Absent()
	case queue.Is(err, queue.KindCorrupt):
		cond = meta.Any()
	case err != nil, isWithin(stored.LastContention, now, reportInterval):
		return 0
	case isWithin(stored.LastContention, now, maxReportGap):
		report.Written = min(report.Written, stored.Written)
	}
	if s.putRebalanceRequest(ctx, report, cond) != nil {
		return 0
	}
	return now.Sub(report.Written)
}

// renewRequest writes a topic's request and wakes the leader, unless the stored request is younger than interval.
func (s *Service) renewRequest(ctx context.Context, m *Map, contended bool, interval time.Duration) {
	request := &record.RebalanceRequest{Topic: m.ID(), Name: m.Name, Written: s.clock.Millis()}
	if contended {
		request.LastContention = request.Written
	}
	err := s.putRebalanceRequest(ctx, request, meta.Absent())
	if failed, ok := meta.AsConditionFailed(err); ok && failed.Current != nil {
		if stored, ok := failed.Current.Record.(*record.RebalanceRequest); ok {
			previous := stored.LastContention
			if !contended {
				previous, request.LastContention = stored.Written, stored.LastContention
			}
			if isWithin(previous, request.Written, interval) {
				return
			}
		}
		err = s.putRebalanceRequest(ctx, request, meta.At(failed.Current.Version))
	}
	if queue.Is(err, queue.KindCorrupt) {
		err = s.putRebalanceRequest(ctx, request, meta.Any())
	}
	if err == nil {
		s.wake()
	}
}

// isWithin reports whether two times are less than d apart. Either may be later, because they come from different clocks.
func isWithin(a, b queue.Millis, d time.Duration) bool { return a.Sub(b).Abs() < d }

func (s *Service) putRebalanceRequest(ctx context.Context, request *record.RebalanceRequest, cond meta.Condition) error {
	_, err := s.meta.Apply(ctx, meta.Put{Record: request, If: cond, Version: meta.NewVersion(s.ids)})
	return err
}

// requestLimiter limits how often this process requests background work for each topic. It is safe for concurrent use.
type requestLimiter struct {
	mu   sync.Mutex // guards last
	last lru.Unsynchronized[queue.TopicID, time.Time]
}

func newRequestLimiter() *requestLimiter {
	return &requestLimiter{last: lru.NewUnsynchronized[queue.TopicID, time.Time](lru.FleetSize, nil)}
}

// allow reports whether the topic's last request was at least interval ago, and if so records a new one.
func (a *requestLimiter) allow(id queue.TopicID, now time.Time, interval time.Duration) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if last, ok := a.last.Peek(id); ok && now.Sub(last) < interval {
		return false
	}
	a.last.Add(id, now)
	return true
}
