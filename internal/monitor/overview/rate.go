package overview

import (
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// minRateInterval is the shortest time over which a rate is computed. Over a shorter one, a single batch would look like
// a flood.
const minRateInterval = 500 * time.Millisecond

// rateWindow is the time over which frequent samples are averaged, so that a producer that sends every few seconds has a
// steady rate.
const rateWindow = 10 * time.Second

// Rate is a number of messages per second. It comes from the stored offsets, so it covers all processes.
type Rate struct {
	// PerSecond is nil until there are two comparable samples.
	PerSecond *float64
	// rateHistory is nil before the first sample. It is never modified, so rates can share it.
	*rateHistory
}

type rateHistory struct {
	last sample
	// recent has the intervals that PerSecond covers, newest first.
	recent []rateInterval
}

// rateInterval is the difference between two consecutive samples.
type rateInterval struct {
	messages int64
	elapsed  time.Duration
}

// sample holds a cumulative count of messages for each segment. Samples are compared segment by segment, because a sum
// over all segments drops when one is archived, and jumps when a subscription reaches an archived one.
type sample struct {
	at time.Time
	// counts has the segments whose count can still grow. epoch is the greatest epoch of the topic's segments.
	counts []segmentCount
	epoch  queue.Epoch
}

type segmentCount struct {
	segment  queue.SegmentID
	messages int64
	// dropped is the count up to which growth is due to retention.
	dropped int64
	// final means that the count cannot grow any more.
	final bool
}

// advance returns the rate with a new sample. counts has all segments that were read; m is their topic.
func (r Rate) advance(now time.Time, m *catalog.Map, counts []segmentCount) Rate {
	if r.rateHistory == nil {
		r.rateHistory = &rateHistory{}
	}
	elapsed := now.Sub(r.last.at)
	if !r.last.at.IsZero() && elapsed < minRateInterval {
		return r
	}
	previous := make(map[queue.SegmentID]int64, len(r.last.counts))
	for _, c := range r.last.counts {
		previous[c.segment] = c.messages
	}
	next, messages := sample{at: now}, int64(0)
	for _, c := range counts {
		seg := m.Segment(c.segment)
		if before, known := previous[c.segment]; known || seg != nil && seg.Epoch > r.last.epoch { // a new segment begins at 0
			messages += c.messages - max(before, min(c.dropped, c.messages))
		}
		if !c.final {
			next.counts = append(next.counts, c)
		}
	}
	for _, seg := range m.Segments {
		next.epoch = max(next.epoch, seg.Epoch)
	}
	if r.last.at.IsZero() {
		return Rate{rateHistory: &rateHistory{last: next}}
	}
	return r.with(next, messages)
}

// idle returns the rate with a new sample whose counts have not changed.
func (r Rate) idle(now time.Time) Rate {
	if now.Sub(r.last.at) < minRateInterval {
		return r
	}
	next := r.last
	next.at = now
	return r.with(next, 0)
}

// isIdleLike reports whether both rates are 0 and have the same counts, so that one can stand for the other.
func (r Rate) isIdleLike(o Rate) bool {
	same := func(a, b segmentCount) bool { return a.segment == b.segment && a.messages == b.messages }
	return r.PerSecond != nil && *r.PerSecond == 0 && o.PerSecond != nil && *o.PerSecond == 0 && slices.EqualFunc(r.last.counts, o.last.counts, same)
}

// with returns the rate with a new sample, which counts a number of messages more than the last.
func (r Rate) with(next sample, messages int64) Rate {
	elapsed := next.at.Sub(r.last.at)
	out := Rate{rateHistory: &rateHistory{next, []rateInterval{{messages, elapsed}}}}
	for _, earlier := range r.recent {
		if elapsed+earlier.elapsed/2 > rateWindow {
			break
		}
		out.recent = append(out.recent, earlier)
		messages += earlier.messages
		elapsed += earlier.elapsed
	}
	out.PerSecond = new(float64(max(0, messages)) / elapsed.Seconds())
	return out
}

// producedCounts returns how many messages were ever appended to each segment.
func producedCounts(st *topics.Status) []segmentCount {
	counts := make([]segmentCount, len(st.Heads()))
	for i, h := range st.Heads() {
		counts[i] = segmentCount{segment: h.Segment, messages: int64(h.Next), final: h.Sealed}
	}
	return counts
}

// finishedCounts returns how many messages of each segment the subscription has passed and will not deliver again.
func finishedCounts(m *catalog.Map, st *backlog.Status) []segmentCount {
	counts := make([]segmentCount, len(st.Segments))
	for i, s := range st.Segments {
		// Ready has the messages from Next on, and those below Next that are waiting for another attempt or for their key.
		next := int64(max(s.Next, s.OvertakenTo))
		readyBelowNext := max(0, int64(s.Ready)-max(0, int64(s.End)-next))
		finished := next - int64(s.InFlight+s.Delayed) - readyBelowNext
		seg := m.Segment(s.Segment)
		counts[i] = segmentCount{
			segment: s.Segment, messages: finished, dropped: int64(s.OvertakenTo), final: (seg == nil || seg.Sealed != 0) && finished >= int64(s.End),
		}
	}
	return counts
}

// baseline has the values that change when a subscription's counts jump although no consumer has finished a message.
// Samples with different baselines are not comparable.
type baseline struct {
	// subscription changes with a seek or a purge, start with a truncation, and dropped when retention overtakes the
	// subscription.
	subscription    queue.SubscriptionID
	start           record.Cut
	dropped         uint64
	upperBound      bool
	damagedSegments int
}

func (b baseline) equal(o baseline) bool {
	return b.subscription == o.subscription && b.dropped == o.dropped && b.upperBound == o.upperBound &&
		b.damagedSegments == o.damagedSegments && b.start.Behind == o.start.Behind && maps.Equal(b.start.Marks, o.start.Marks)
}
