package scale

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// SplitCooldown is how long a new segment is not split, so that it has a measurement of its own first.
	SplitCooldown = 20 * time.Second
	// MergeCooldown is how long a new segment is not merged.
	MergeCooldown = 10 * time.Minute
	// coldScore is the highest score of a segment that may be merged, and of the segment that a merge creates. It is
	// well below the score that triggers a split, so that merges and splits do not alternate.
	coldScore = 0.5
	// throttledMinAge is the age from which throttling counts against a segment. Earlier reports may come from
	// producers that were waiting for its parents.
	throttledMinAge = 10 * time.Second
	// throttledScore is the score above which a segment is split while the store is throttling. It is below 1 because
	// throttled commits do not show in any rate. It is not below coldScore, so that the children are not merged again
	// at once.
	throttledScore = 0.5
)

// splitThresholds returns, for each rate window, the score that triggers a split: the longer the window, the lower the
// threshold. These are the rules of Pravega's auto-scaling. The longest window never triggers a split.
func splitThresholds() [queue.RateWindowCount]float64 { return [...]float64{5, 2, 1, math.Inf(1)} }

// Decision is a change to make or a hot slot to report, with the reason.
type Decision struct {
	Action record.Action
	// Segments are to be replaced by segments that own Ranges. Ranges is empty for a hot slot.
	Segments []Measurement
	Ranges   []queue.SlotRange
	Reason   string
}

// State is the input of Decide.
type State struct {
	Policy topics.Policy
	// Open are the open segments, ordered by slot range.
	Open []Measurement
	// ThrottledAt is when the store last throttled producers or consumers, or 0 if it has not done so recently.
	ThrottledAt queue.Millis
	Now         queue.Millis
}

// decider collects decisions. No segment is changed by two of them.
type decider struct {
	State
	// count is the number of open segments after all decisions so far.
	count   int
	changed []bool
	out     []Decision
}

// Decide returns the changes to make. It is a pure function. Splits come first, ordered by descending load.
func Decide(s State) []Decision {
	d := &decider{State: s, count: len(s.Open), changed: make([]bool, len(s.Open))}
	d.splitLoaded()
	d.fillMinimum()
	d.mergeCold()
	d.enforceMaximum()
	return d.out
}

// byScore returns the indexes of the open segments, ordered by descending load.
func (d *decider) byScore() []int {
	order := make([]int, len(d.Open))
	load := make([]float64, len(d.Open))
	for i := range order {
		order[i], load[i] = i, d.peakScore(i)
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return cmp.Or(cmp.Compare(load[b], load[a]), cmp.Compare(d.Open[b].Segment.Range.Len(), d.Open[a].Segment.Range.Len()))
	})
	return order
}

func (d *decider) peakScore(i int) float64 { return peakScore(d.Policy, &d.Open[i].Sample) }

func (d *decider) age(i int) time.Duration { return elapsed(d.Open[i].Segment.Created, d.Now) }

// elapsed returns the time from a stored event to now. An event that a wrong clock has put far in the future counts as
// long ago. Otherwise its cooldown or window would last until then.
func elapsed(event, now queue.Millis) time.Duration {
	if d := now.Sub(event); d >= -queue.ClockSlack {
		return d
	}
	return math.MaxInt64
}

// splitLoaded splits the overloaded segments. A segment with a single slot cannot be split, and is reported as hot
// once.
func (d *decider) splitLoaded() {
	for _, i := range d.byScore() {
		m := &d.Open[i]
		load, reason := d.splitReason(m)
		if reason == "" || d.age(i) < SplitCooldown {
			continue
		}
		if m.Segment.Range.Len() == 1 {
			if !m.Sample.Hot {
				d.out = append(d.out, Decision{Action: record.ActionHot, Segments: []Measurement{*m}, Reason: reason + "; all of the load is on one slot"})
			}
			continue
		}
		d.split(i, m, int(math.Ceil(min(load, queue.MaxSplit))), reason)
	}
}

// splitReason returns the score that calls for a split and a description of it. reason is "" if no split is needed.
func (d *decider) splitReason(m *Measurement) (load float64, reason string) {
	last := d.Policy.Score(m.Sample.Last)
	windows := queue.RateWindows()
	for i, factor := range splitThresholds() {
		if s := d.Policy.Score(m.Sample.Rates[i]); s > factor {
			return max(s, last), fmt.Sprintf("%d-minute rate is %.1f times the target, more than %g", int(windows[i].Minutes()), s, factor)
		}
	}
	if d.ThrottledAt != 0 && d.ThrottledAt.Sub(m.Segment.Created) >= throttledMinAge && last > throttledScore {
		load = last
		if m.Sudden {
			load = estimateDemand(last)
		}
		return load, fmt.Sprintf("the store is throttling, and the rate is %.1f times the target", last)
	}
	return 0, ""
}

// estimateDemand estimates, at the start of a burst, what the load would be without throttling. A segment accepts
// little at that point: its tail is full, each commit pays for the whole tail, and half of its capacity goes to failed
// writes. With too few segments, all producers would have to wait for a second split after the cooldown. Later splits
// use the accepted load instead. That already includes the backlog, so another estimate would create far too many
// segments.
func estimateDemand(accepted float64) float64 {
	return 2 * accepted * queue.MaxTailRefs / queue.RollRefs
}

// split divides segment i into up to k parts according to the load in m, as far as the policy's maximum allows.
func (d *decider) split(i int, m *Measurement, k int, reason string) {
	k = min(max(k, 2), queue.MaxSplit, d.Policy.Max-d.count+1)
	if k < 2 || d.changed[i] {
		return
	}
	ranges := m.cut(k)
	if len(ranges) > d.Policy.Max-d.count+1 {
		ranges = divide(d.Open[i].Segment.Range, []uint32{ranges[0].Hi})
	}
	if len(ranges) < 2 {
		return
	}
	d.changed[i] = true
	d.count += len(ranges) - 1
	d.out = append(d.out, Decision{Action: record.ActionSplit, Segments: []Measurement{d.Open[i]}, Ranges: ranges, Reason: reason})
}

// fillMinimum splits segments until the policy's minimum is reached.
func (d *decider) fillMinimum() {
	parts := d.parts()
	for _, i := range d.byScore() {
		if parts[i] < 2 {
			continue
		}
		m := d.Open[i].forecast(d.Policy)
		d.split(i, &m, parts[i], fmt.Sprintf("%d open, fewer than the minimum of %d", d.count, d.Policy.Min))
	}
}

// parts returns into how many parts to split each segment to reach the minimum. It repeatedly adds a part to the
// segment whose parts have the most load and slots, so that the parts end up similar.
func (d *decider) parts() []int {
	parts, weight := make([]int, len(d.Open)), make([]float64, len(d.Open))
	for i := range d.Open {
		parts[i], weight[i] = 1, d.peakScore(i)+float64(d.Open[i].Segment.Range.Len())/queue.Slots
	}
	for n := d.count; n < d.Policy.Min; n++ {
		best := -1
		for i := range parts {
			canSplit := !d.changed[i] && parts[i] < queue.MaxSplit && uint32(parts[i]) < d.Open[i].Segment.Range.Len()
			if canSplit && (best < 0 || weight[i]/float64(parts[i]) > weight[best]/float64(parts[best])) {
				best = i
			}
		}
		if best < 0 {
			break
		}
		parts[best]++
	}
	return parts
}

// mergeCold merges runs of adjacent cold segments whose combined load is still cold.
func (d *decider) mergeCold() {
	for i := 0; i < len(d.Open); {
		j, load := i, 0.0
		for j < len(d.Open) && d.cold(j) && load+d.peakScore(j) <= coldScore && j-i < queue.MaxSplit && d.count-(j-i) >= d.Policy.Min {
			load += d.peakScore(j)
			j++
		}
		if j-i >= 2 {
			d.merge(i, j, fmt.Sprintf("together %.2f times the target", load))
		}
		i = max(j, i+1)
	}
}

func (d *decider) cold(i int) bool {
	return !d.changed[i] && d.age(i) >= MergeCooldown && d.peakScore(i) <= coldScore
}

// merge merges the segments with indexes in [i, j).
func (d *decider) merge(i, j int, reason string) {
	for k := i; k < j; k++ {
		d.changed[k] = true
	}
	d.count -= j - i - 1
	d.out = append(d.out, Decision{
		Action: record.ActionMerge, Segments: slices.Clone(d.Open[i:j]),
		Ranges: []queue.SlotRange{{Lo: d.Open[i].Segment.Range.Lo, Hi: d.Open[j-1].Segment.Range.Hi}}, Reason: reason,
	})
}

// enforceMaximum merges the adjacent pairs with the lowest combined load while there are too many segments, which
// happens after the maximum was lowered.
func (d *decider) enforceMaximum() {
	for d.count > d.Policy.Max {
		best, least := -1, math.Inf(1)
		for i := range len(d.Open) - 1 {
			if load := d.peakScore(i) + d.peakScore(i+1); !d.changed[i] && !d.changed[i+1] && load < least {
				best, least = i, load
			}
		}
		if best < 0 {
			return
		}
		d.merge(best, best+2, fmt.Sprintf("%d open, more than the maximum of %d", d.count, d.Policy.Max))
	}
}

// calm reports whether a topic no longer needs watching: it has its minimum number of segments, and all are cold.
func calm(s State) bool {
	d := decider{State: s}
	for i := range s.Open {
		if d.peakScore(i) > coldScore {
			return false
		}
	}
	return len(s.Open) == s.Policy.Min
}
