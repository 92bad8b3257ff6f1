package scale

import (
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Measurement is the current load of an open segment.
type Measurement struct {
	Segment *record.Segment
	Sample  record.SegmentLoad
	// Load is a histogram of the recent messages over the segment's slot range.
	Load [queue.LoadBuckets]uint64
	// Throttled is true if one of the segment's own partition keys stays throttled.
	Throttled bool
	// HotSlot is a slot that has most of the latest commits, or nil. It is only searched for before a split.
	HotSlot *queue.Slot
	head    *record.Head
}

// histogramResetInterval is how often the histogram restarts, so that splits are based on recent load.
const histogramResetInterval = 10 * time.Minute

// measure computes a segment's load from its head and from its previous sample, which was taken at time at. If last is
// nil, the rates start from 0 at the segment's creation.
func measure(seg *record.Segment, head *record.Head, last *record.SegmentLoad, at, now queue.Millis) Measurement {
	sample := record.SegmentLoad{
		ID: seg.ID, Messages: uint64(head.Next), Bytes: head.Bytes, Commits: head.Load.Commits,
	}
	fresh := last == nil
	if fresh {
		last, at = &record.SegmentLoad{BaseAt: seg.Created}, seg.Created
	}
	sample.Base, sample.BaseAt, sample.Hot = last.Base, last.BaseAt, last.Hot
	dt := max(now.Sub(at), time.Second)
	sample.Last = rateSince(&sample, last, dt)
	if pace, ok := head.RecentRate(now); ok && fresh {
		// The average since creation is meaningless for an old segment that has just become busy.
		sample.Last = pace
	}
	for i, window := range queue.RateWindows() {
		alpha := float32(1 - math.Exp(-float64(dt)/float64(window)))
		sample.Rates[i] = combine(last.Rates[i], sample.Last, func(old, now float32) float32 { return old*(1-alpha) + now*alpha })
	}
	m := Measurement{Segment: seg, Sample: sample, head: head}
	for i, n := range head.Load.Buckets {
		m.Load[i] = n - min(n, sample.Base[i])
	}
	if elapsed(sample.BaseAt, now) >= histogramResetInterval {
		m.Sample.Base, m.Sample.BaseAt = head.Load.Buckets, now
	}
	return m
}

func rateSince(sample, last *record.SegmentLoad, dt time.Duration) record.Rate {
	per := func(now, before uint64) float32 {
		return float32(float64(now-min(now, before)) / dt.Seconds())
	}
	return record.Rate{
		Messages: per(sample.Messages, last.Messages), Bytes: per(sample.Bytes, last.Bytes), Commits: per(sample.Commits, last.Commits),
	}
}

func combine(a, b record.Rate, f func(a, b float32) float32) record.Rate {
	return record.Rate{Messages: f(a.Messages, b.Messages), Bytes: f(a.Bytes, b.Bytes), Commits: f(a.Commits, b.Commits)}
}

// inherited returns the initial samples of the children of a change. Each gets the share of its parents' rates that
// fell in its range, so that a change does not look like a drop in load.
func inherited(parents []Measurement, children []*record.Segment, now queue.Millis) []record.SegmentLoad {
	out := make([]record.SegmentLoad, len(children))
	for i, child := range children {
		sample := record.SegmentLoad{ID: child.ID, BaseAt: now}
		for _, p := range parents {
			share := float32(p.share(child.Range))
			add := func(sum, rate float32) float32 { return sum + rate*share }
			sample.Last = combine(sample.Last, p.Sample.Last, add)
			for w := range sample.Rates {
				sample.Rates[w] = combine(sample.Rates[w], p.Sample.Rates[w], add)
			}
		}
		out[i] = sample
	}
	return out
}

// share returns the fraction of the measured load that fell in r.
func (m *Measurement) share(r queue.SlotRange) float64 {
	lo, hi := max(r.Lo, m.Segment.Range.Lo), min(r.Hi, m.Segment.Range.Hi)
	if lo >= hi {
		return 0
	}
	c := m.curve()
	return c.at(hi) - c.at(lo)
}

// peakScore returns the highest score among a sample's rates.
func peakScore(p catalog.Policy, sample *record.SegmentLoad) float64 {
	s := p.Score(sample.Last)
	for _, r := range sample.Rates {
		s = max(s, p.Score(r))
	}
	return s
}

// curve is the cumulative distribution of a segment's load over its slots. It is linear within each bucket of the
// histogram, and over the whole range if the histogram is empty.
type curve struct {
	lo, hi uint32
	// below holds the fraction of the load before each bucket edge, from 0 to 1.
	below [queue.LoadBuckets + 1]float64
}

func (m *Measurement) curve() curve {
	c := curve{lo: m.Segment.Range.Lo, hi: m.Segment.Range.Hi}
	var total uint64
	for _, n := range m.Load {
		total += n
	}
	sum := uint64(0)
	for i, n := range m.Load {
		sum += n
		c.below[i+1] = float64(i+1) / queue.LoadBuckets
		if total > 0 {
			c.below[i+1] = float64(sum) / float64(total)
		}
	}
	return c
}

// bucketPosition returns the position of a slot in units of buckets.
func (c *curve) bucketPosition(slot uint32) float64 {
	return float64(slot-c.lo) * queue.LoadBuckets / float64(c.hi-c.lo)
}

// at returns the fraction of the load below a slot.
func (c *curve) at(slot uint32) float64 {
	x := c.bucketPosition(slot)
	i := min(int(x), queue.LoadBuckets-1)
	return c.below[i] + (x-float64(i))*(c.below[i+1]-c.below[i])
}

// slot returns the first slot that has the given fraction of the load below it.
func (c *curve) slot(fraction float64) uint32 {
	i := 0
	for i < queue.LoadBuckets-1 && c.below[i+1] < fraction {
		i++
	}
	x := float64(i)
	if d := c.below[i+1] - c.below[i]; d > 0 {
		x += (fraction - c.below[i]) / d
	}
	return c.lo + uint32(x*float64(c.hi-c.lo)/queue.LoadBuckets+0.5)
}

// hotShare is the fraction of a segment's load from which a bucket counts as hot. A split into equal parts would cut
// through such a bucket, and could leave most of the load on one side.
const hotShare = 0.8

// cut divides a segment's range into k parts of equal load, or isolates its hot slot or bucket. It returns fewer parts if
// the range has too few slots, and the range itself if it cannot be divided.
func (m *Measurement) cut(k int) []queue.SlotRange {
	r := m.Segment.Range
	c := m.curve()
	var points []uint32
	if m.HotSlot != nil {
		points = []uint32{uint32(*m.HotSlot), uint32(*m.HotSlot) + 1}
	} else if i, ok := m.hotBucket(); ok {
		points = []uint32{c.edge(i), c.edge(i + 1)}
	} else {
		for j := 1; j < k; j++ {
			points = append(points, c.slot(float64(j)/float64(k)))
		}
	}
	return divide(r, points)
}

// forecast returns the measurement to use for future load. It clears the histogram of a cold segment, because the slots
// of a few messages predict nothing.
func (m Measurement) forecast(p catalog.Policy) Measurement {
	if peakScore(p, &m.Sample) <= coldScore {
		m.Load = [queue.LoadBuckets]uint64{}
	}
	return m
}

// edge returns the first slot of bucket i.
func (c *curve) edge(i int) uint32 {
	n := uint64(c.hi - c.lo)
	return c.lo + uint32((uint64(i)*n+queue.LoadBuckets-1)/queue.LoadBuckets)
}

// hotBucket returns the bucket with at least hotShare of the load, unless the range is a single slot.
func (m *Measurement) hotBucket() (int, bool) {
	if m.Segment.Range.Len() < 2 {
		return 0, false
	}
	var total uint64
	for _, n := range m.Load {
		total += n
	}
	for i, n := range m.Load {
		if total > 0 && float64(n) >= hotShare*float64(total) {
			return i, true
		}
	}
	return 0, false
}

// divide cuts r at the ascending points. Duplicates and points at the ends of r are ignored.
func divide(r queue.SlotRange, points []uint32) []queue.SlotRange {
	var out []queue.SlotRange
	lo := r.Lo
	for _, p := range points {
		if p > lo && p < r.Hi {
			out = append(out, queue.SlotRange{Lo: lo, Hi: p})
			lo = p
		}
	}
	return append(out, queue.SlotRange{Lo: lo, Hi: r.Hi})
}
