package compact

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Messages with a ttl free their bytes where the topic has no retention, too. Nobody visits such a topic. But a merge that meets
// messages that expire has the segment looked at when the first of them do, by a work record that is due at a full minute. One of a
// roll seldom is, and then costs a query: so topics without ttl pay nothing.
const fullMinute = queue.Millis(time.Minute / time.Millisecond)

// expired reports whether all messages of a ref have expired, by any clock.
func (s *Service) expired(r *record.Ref) bool {
	return r.MaxExpires != 0 && r.MaxExpires.Add(queue.ClockSlack) <= s.Clock.Millis()
}

// expire drops the expired messages at the front of a segment, and has it looked at again when the next ones expire.
func (s *Service) expire(ctx context.Context, topic queue.TopicID, id queue.SegmentID) (Report, error) {
	head, _, err := meta.Fetch[*record.Head](ctx, s.Meta, record.HeadKey(id))
	if queue.Is(err, queue.KindNotFound) {
		return Report{}, nil
	}
	if err != nil {
		return Report{}, err
	}
	v := s.newVisit()
	v.topic = &record.Topic{}
	l := &log{Segment: &record.Segment{Topic: topic, ID: id}, head: head}
	defer l.end()
	if err := v.begin(ctx, l); err != nil {
		return Report{}, err
	}
	next := l.ref
	if err := v.settle(ctx, l); err != nil || next.Ref == nil || next.MaxExpires == 0 {
		return v.done, err
	}
	wait := max(leastWait, min(next.MaxExpires.Sub(next.VisibleAt())/visitShare, mostWait)).Round(time.Minute)
	if s.expired(next.Ref) { // it awaits the cleaner, which may take long
		wait = mostWait
	}
	grid := queue.Millis(wait / time.Millisecond)
	due := (max(next.MaxExpires.Add(queue.ClockSlack), v.now.Add(wait)) + grid - 1) / grid * grid // the same for many
	_, err = s.Meta.Apply(ctx, meta.Put{Record: &record.Work{Due: due, Segment: id, Topic: topic}, Version: meta.NewVersion(s.IDs)})
	return v.done, err
}
