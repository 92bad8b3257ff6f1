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
	// SplitCooldown is how long a new segment is not split: until it has a measure of its own.
	SplitCooldown = 20 * time.Second
	// MergeCooldown is how long a new segment is not merged.
	MergeCooldown = 10 * time.Minute
	// coldScore is the greatest score of a segment that may be merged, and of the segment that a merge makes. It is well
	// below the score that splits a segment, so that merges and splits do not alternate.
	coldScore = 0.5
	// pressedAge is the age from which on pressure counts for a segment: before that it may be reported late by
	// producers that waited for its parents.
	pressedAge = 10 * time.Second
	// pressedScore is the score above which a segment is split while the store refuses. It is below 1 as what
	// was refused is not in any rate, and no less than coldScore, so that the parts are not merged at once.
	pressedScore = 0.5
)

// splitRules are the rates that split a segment: the longer the window, the less it takes (the rules of
// Pravega's scaling).
func splitRules() [queue.RateWindowCount]float64 { return [...]float64{5, 2, 1, math.Inf(1)} }

// Decision is a change to make, or a finding, and its reason.
type Decision struct {
	Action record.Action
	// Segments are to be replaced by segments of Ranges; Ranges is empty for a finding.
	Segments []Measurement
	Ranges   []queue.SlotRange
	Reason   string
}

// State is all that decisions are based on.
type State struct {
	Policy topics.Policy
	// Open are the open segments by slot range.
	Open []Measurement
	// Pressed is when producers or consumers were last refused by the store; 0 if they were not lately.
	Pressed queue.Millis
	Now     queue.Millis
}

// decider collects decisions; no segment is in two of them.
type decider struct {
	State
	// count is the number of open segments once all decisions are carried out.
	count   int
	changed []bool
	out     []Decision
}

// Decide says what to change. It is a pure function. Splits come first, the greatest load first.
func Decide(s State) []Decision {
	d := &decider{State: s, count: len(s.Open), changed: make([]bool, len(s.Open))}
	d.splitLoaded()
	d.fillMinimum()
	d.mergeCold()
	d.keepMaximum()
	return d.out
}

// byScore are the places of the open segments, the greatest load first.
func (d *decider) byScore() []int {
	order := make([]int, len(d.Open))
	load := make([]float64, len(d.Open))
	for i := range order {
		order[i], load[i] = i, d.most(i)
	}
	slices.SortStableFunc(order, func(a, b int) int {
		return cmp.Or(cmp.Compare(load[b], load[a]), cmp.Compare(d.Open[b].Segment.Range.Len(), d.Open[a].Segment.Range.Len()))
	})
	return order
}

func (d *decider) most(i int) float64 { return most(d.Policy, &d.Open[i].Sample) }

func (d *decider) age(i int) time.Duration { return d.Now.Sub(d.Open[i].Segment.Created) }

func (d *decider) splitLoaded() {
	for _, i := range d.byScore() {
		m := &d.Open[i]
		load, reason := d.trigger(m)
		if reason == "" || d.age(i) < SplitCooldown {
			continue
		}
		if m.Segment.Range.Len() == 1 {
			if !m.Sample.Hot {
				d.out = append(d.out, Decision{Action: record.ActionHot, Segments: []Measurement{*m}, Reason: reason + "; all of it is of one slot"})
			}
			continue
		}
		d.split(i, m, int(math.Ceil(min(load, queue.MaxSplit))), reason)
	}
}

// trigger finds the rate that asks for a split, and why; "" if none does.
func (d *decider) trigger(m *Measurement) (load float64, reason string) {
	last := d.Policy.Score(m.Sample.Last)
	windows := queue.RateWindows()
	for i, factor := range splitRules() {
		if s := d.Policy.Score(m.Sample.Rates[i]); s > factor {
			return max(s, last), fmt.Sprintf("%d-minute rate is %.1f times the target, more than %g", int(windows[i].Minutes()), s, factor)
		}
	}
	if d.Pressed != 0 && d.Pressed.Sub(m.Segment.Created) >= pressedAge && last > pressedScore {
		load = last
		if m.Sudden {
			load = unseen(last)
		}
		return load, fmt.Sprintf("the store refuses, and the rate is %.1f times the target", last)
	}
	return 0, ""
}

// unseen estimates, at the beginning of a burst, the load that there would be if the store refused nothing. What a segment
// accepts at that time is little: its tail is full, each commit pays for all of it, and half of its capacity goes to
// refused writes. With too few segments all producers would wait for another change, after its cooldown. Later changes go
// by the accepted load: it includes what had to wait, and another estimate would make far too many segments.
func unseen(taken float64) float64 { return 2 * taken * queue.MaxTailRefs / queue.RollRefs }

// split divides segment i into up to k by the load that m says, as far as the maximum allows.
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

// fillMinimum splits until there are as many segments as the policy asks for.
func (d *decider) fillMinimum() {
	parts := d.parts()
	for _, i := range d.byScore() {
		if parts[i] < 2 {
			continue
		}
		m := d.Open[i].outlook(d.Policy)
		d.split(i, &m, parts[i], fmt.Sprintf("%d open, fewer than the minimum of %d", d.count, d.Policy.Min))
	}
}

// parts says into how many each segment is to be split for the minimum's sake: one more each time for that whose parts
// have the most load and slots, so that they become alike.
func (d *decider) parts() []int {
	parts, weight := make([]int, len(d.Open)), make([]float64, len(d.Open))
	for i := range d.Open {
		parts[i], weight[i] = 1, d.most(i)+float64(d.Open[i].Segment.Range.Len())/queue.Slots
	}
	for n := d.count; n < d.Policy.Min; n++ {
		best := -1
		for i := range parts {
			room := !d.changed[i] && parts[i] < queue.MaxSplit && uint32(parts[i]) < d.Open[i].Segment.Range.Len()
			if room && (best < 0 || weight[i]/float64(parts[i]) > weight[best]/float64(parts[best])) {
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

// mergeCold joins runs of neighbours that are cold and stay so together.
func (d *decider) mergeCold() {
	for i := 0; i < len(d.Open); {
		j, load := i, 0.0
		for j < len(d.Open) && d.cold(j) && load+d.most(j) <= coldScore && j-i < queue.MaxSplit && d.count-(j-i) >= d.Policy.Min {
			load += d.most(j)
			j++
		}
		if j-i >= 2 {
			d.merge(i, j, fmt.Sprintf("together %.2f times the target", load))
		}
		i = max(j, i+1)
	}
}

func (d *decider) cold(i int) bool {
	return !d.changed[i] && d.age(i) >= MergeCooldown && d.most(i) <= coldScore
}

// merge joins segments [i, j).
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

// keepMaximum joins the neighbours with the least load together while there are too many: the maximum was
// lowered.
func (d *decider) keepMaximum() {
	for d.count > d.Policy.Max {
		best, least := -1, math.Inf(1)
		for i := range len(d.Open) - 1 {
			if load := d.most(i) + d.most(i+1); !d.changed[i] && !d.changed[i+1] && load < least {
				best, least = i, load
			}
		}
		if best < 0 {
			return
		}
		d.merge(best, best+2, fmt.Sprintf("%d open, more than the maximum of %d", d.count, d.Policy.Max))
	}
}

// calm reports whether a topic need not be watched: it has its minimum of segments, and no change is near.
func calm(s State) bool {
	d := decider{State: s}
	for i := range s.Open {
		if d.most(i) > coldScore {
			return false
		}
	}
	return len(s.Open) == s.Policy.Min
}
