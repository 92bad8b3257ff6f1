package scale

import (
	"math"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Measurement is one open segment's load.
type Measurement struct {
	Segment *record.Segment
	Sample  record.SegmentLoad
	// Load is where in the segment's range the messages of the last minutes fell.
	Load [queue.LoadBuckets]uint64
	// Sudden: the load has just begun. Only a second read of the head tells.
	Sudden bool
	// fresh: there was no earlier sample.
	fresh bool
}

// baseEvery is how often the histogram starts again, so that splits are based on the load of the last minutes.
const baseEvery = 10 * time.Minute

// measure makes a sample of a segment's load from its head and the last sample, taken at at. If last is nil the rates
// start from 0 at the segment's creation.
func measure(seg *record.Segment, head *record.Head, last *record.SegmentLoad, at, now queue.Millis) Measurement {
	g := record.SegmentLoad{
		ID: seg.ID, Messages: uint64(head.Next), Bytes: head.Bytes, Commits: head.Load.Commits,
	}
	fresh := last == nil
	if fresh {
		last, at = &record.SegmentLoad{BaseAt: seg.Created}, seg.Created
	}
	g.Base, g.BaseAt, g.Hot = last.Base, last.BaseAt, last.Hot
	dt := max(now.Sub(at), time.Second)
	g.Last = since(&g, last, dt)
	if pace, ok := head.RecentRate(now); ok && fresh {
		// The average since creation says nothing of an old segment that wakes up.
		g.Last = pace
	}
	for i, window := range queue.RateWindows() {
		alpha := float32(1 - math.Exp(-float64(dt)/float64(window)))
		g.Rates[i] = combine(last.Rates[i], g.Last, func(old, now float32) float32 { return old*(1-alpha) + now*alpha })
	}
	m := Measurement{Segment: seg, Sample: g, fresh: fresh}
	for i, n := range head.Load.Buckets {
		m.Load[i] = n - min(n, g.Base[i])
	}
	if now.Sub(g.BaseAt) >= baseEvery {
		m.Sample.Base, m.Sample.BaseAt = head.Load.Buckets, now
	}
	return m
}

// begun is the ratio of the newest rate to the mean of the shortest window from which on a load counts as just begun.
const begun = 3

// again measures the newest rate once more, from the head as it was dt after the first measure. The rates over longer
// windows stay until the next run.
func (m *Measurement) again(p topics.Policy, head *record.Head, dt time.Duration) {
	now := record.SegmentLoad{Messages: uint64(head.Next), Bytes: head.Bytes, Commits: head.Load.Commits}
	m.Sample.Last = since(&now, &m.Sample, dt)
	m.Sudden = m.fresh || p.Score(m.Sample.Last) > begun*p.Score(m.Sample.Rates[0])
}

func since(g, last *record.SegmentLoad, dt time.Duration) record.Rate {
	per := func(now, before uint64) float32 {
		return float32(float64(now-min(now, before)) / dt.Seconds())
	}
	return record.Rate{
		Messages: per(g.Messages, last.Messages), Bytes: per(g.Bytes, last.Bytes), Commits: per(g.Commits, last.Commits),
	}
}

func combine(a, b record.Rate, f func(a, b float32) float32) record.Rate {
	return record.Rate{Messages: f(a.Messages, b.Messages), Bytes: f(a.Bytes, b.Bytes), Commits: f(a.Commits, b.Commits)}
}

// inherited are the first samples of segments that replace parents: each gets the rates in proportion to where the
// load fell, so that a change does not look like the end of the load.
func inherited(parents []Measurement, children []*record.Segment, now queue.Millis) []record.SegmentLoad {
	out := make([]record.SegmentLoad, len(children))
	for i, child := range children {
		g := record.SegmentLoad{ID: child.ID, BaseAt: now}
		for _, p := range parents {
			share := float32(p.share(child.Range))
			add := func(sum, rate float32) float32 { return sum + rate*share }
			g.Last = combine(g.Last, p.Sample.Last, add)
			for w := range g.Rates {
				g.Rates[w] = combine(g.Rates[w], p.Sample.Rates[w], add)
			}
		}
		out[i] = g
	}
	return out
}

// share is the part of the measure's load that fell in r.
func (m *Measurement) share(r queue.SlotRange) float64 {
	lo, hi := max(r.Lo, m.Segment.Range.Lo), min(r.Hi, m.Segment.Range.Hi)
	if lo >= hi {
		return 0
	}
	c := m.curve()
	return c.at(hi) - c.at(lo)
}

// most is the greatest score of a segment by any of its rates.
func most(p topics.Policy, g *record.SegmentLoad) float64 {
	s := p.Score(g.Last)
	for _, r := range g.Rates {
		s = max(s, p.Score(r))
	}
	return s
}
