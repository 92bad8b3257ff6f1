package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fullMinute is one minute. A work record whose due time is a multiple of it also triggers dropExpired.
//
// Messages with a TTL must free their bytes even in a topic without a retention, which gets no retention passes. So a
// merge that finds such messages schedules the segment for when the first of them expire, with a work record that is
// due at a full minute. The work record of a roll is rarely due at a full minute, and then only costs one extra query.
// Topics without TTLs pay nothing else.
const fullMinute = queue.Millis(time.Minute / time.Millisecond)

// expired reports whether all messages of a ref have expired according to every clock.
func (s *Service) expired(r *record.Ref) bool {
	return r.MaxExpires != 0 && r.MaxExpires.Add(queue.ClockSlack) <= s.Clock.Millis()
}

// dropExpired drops the expired messages at the start of a segment, and schedules the segment for when the next ones
// expire.
func (s *Service) dropExpired(ctx context.Context, topic queue.TopicID, id queue.SegmentID) (Report, error) {
	head, _, err := meta.Fetch[*record.Head](ctx, s.Meta, record.HeadKey(id))
	if queue.Is(err, queue.KindNotFound) {
		return Report{}, nil
	}
	if err != nil {
		return Report{}, err
	}
	rp := s.newRetentionPass()
	rp.topic = &record.Topic{}
	sc := &segmentCut{Segment: &record.Segment{Topic: topic, ID: id}, head: head}
	defer sc.closeRefs()
	if err := rp.beginSegment(ctx, sc); err != nil {
		return Report{}, err
	}
	next := sc.ref
	if err := rp.finishSegment(ctx, sc); err != nil {
		return rp.report, err
	}
	if s.PaidCalls && rp.busy || rp.hasBacklog { // pages may be left below the start
		err := s.putWork(ctx, (s.horizon(s.Clock.Millis())/fullMinute+1)*fullMinute, id, topic)
		if err == nil && rp.hasBacklog {
			err = errRescheduled
		}
		return rp.report, err
	}
	if next.Ref == nil || next.MaxExpires == 0 {
		return rp.report, nil
	}
	wait := max(minInterval, min(next.MaxExpires.Sub(next.VisibleAt())/intervalShare, maxInterval)).Round(time.Minute)
	if s.expired(next.Ref) { // the ref waits for the cleaner, which may take long
		wait = maxInterval
	}
	grid := queue.Millis(wait / time.Millisecond)
	due := (max(next.MaxExpires.Add(queue.ClockSlack), rp.now.Add(wait)) + grid - 1) / grid * grid // round up to coalesce work records
	return rp.report, s.putWork(ctx, due, id, topic)
}

func (s *Service) putWork(ctx context.Context, due queue.Millis, id queue.SegmentID, topic queue.TopicID) error {
	_, err := s.Meta.Apply(ctx, meta.Put{Record: &record.Work{Due: due, Segment: id, Topic: topic}, Version: meta.NewVersion(s.IDs)})
	return err
}

// In a topic with record.LatestPerKey, an expired message still replaces the earlier messages of its key. If it were
// removed before the cleaner had dropped those, an old value would permanently become the newest again.

// keepsReplaced reports whether the cleaner leaves some replaced messages in place, either for forks or in batches that
// it cannot rewrite.
func keepsReplaced(checkpoint *record.CleanerCheckpoint) bool {
	return checkpoint.Shared || checkpoint.Pinned
}

// awaitsCleaner reports whether the expired ref at a segment's cut has to stay, because a predecessor of the segment
// may still have messages that it replaces. Earlier messages of the same segment are dropped together with it.
func (rp *retentionPass) awaitsCleaner(ctx context.Context, sc *segmentCut) (bool, error) {
	if sc.head.Epoch <= firstEpoch || sc.ref.Dropped() {
		return false, nil
	}
	if sc.cleaned == nil {
		offset, err := rp.cleanedUpTo(ctx, sc)
		if err != nil {
			return false, err
		}
		sc.cleaned = &offset
	}
	return sc.ref.end > *sc.cleaned, nil
}

// firstEpoch is the epoch of the segments that a topic is created with. They have no predecessors.
const firstEpoch = 1

// cleanedUpTo returns the offset below which no message of a segment replaces a message that is still stored.
func (rp *retentionPass) cleanedUpTo(ctx context.Context, sc *segmentCut) (queue.Offset, error) {
	config := rp.topic.Config
	if rp.topic.ID == "" { // dropExpired does not read the topic
		topic, err := rp.readTopic(ctx, sc.Topic)
		if err != nil {
			return 0, err
		}
		config = topic.Config
	}
	if config.Compaction != record.LatestPerKey || rp.topic.State == record.TopicDeleting || rp.lineage.Inherits(sc.head.Epoch) {
		return queue.MaxOffset, nil
	}
	checkpoint, _, err := meta.Fetch[*record.CleanerCheckpoint](ctx, rp.Meta, record.CleanerKey(sc.Topic))
	if err != nil || keepsReplaced(checkpoint) {
		return 0, ignoreNotFound(err)
	}
	return checkpoint.Mark(&record.Segment{ID: sc.ID, Epoch: sc.head.Epoch}).Clean, nil
}
