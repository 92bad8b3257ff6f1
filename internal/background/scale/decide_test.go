package scale_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const decideNow = queue.Millis(1_785_000_000_000)

// load describes an open segment in a test case. Its rates are multiples of the target.
type load struct {
	last  float64
	rates [queue.RateWindowCount]float64
	// age is the time since its creation; 0 means an hour.
	age time.Duration
	// slots is how many slots it owns; 0 means an equal part of the ring.
	slots     uint32
	hot       bool
	throttled bool
	hotSlot   *queue.Slot
	// commits, unless 0, is the latest rate of commits.
	commits float32
	// at is the number of messages in each bucket of its range.
	at map[int]uint64
}

// steady returns a load that is the same in all windows.
func steady(x float64) load { return load{last: x, rates: [queue.RateWindowCount]float64{x, x, x, x}} }

func (l load) aged(d time.Duration) load {
	l.age = d
	return l
}

const decideTarget = 1000

func rateOf(x float64) record.Rate {
	// Use many messages per commit, so that only the message rate counts.
	return record.Rate{Messages: float32(x * decideTarget), Commits: float32(x)}
}

// stateOf returns a State with one segment per load, laid out consecutively on the ring.
func stateOf(p catalog.Policy, loads ...load) scale.State {
	p.Messages, p.Bytes = decideTarget, 1<<40
	if p.Min == 0 {
		p.Min = 1
	}
	if p.Max == 0 {
		p.Max = 256
	}
	st := scale.State{Policy: p, Now: decideNow}
	lo := uint32(0)
	for i, l := range loads {
		hi := uint32((i + 1) * queue.Slots / len(loads))
		if l.slots > 0 {
			hi = lo + l.slots
		}
		if l.age == 0 {
			l.age = time.Hour
		}
		id := queue.SegmentID(fmt.Sprintf("s%d", i))
		m := scale.Measurement{
			Segment: &record.Segment{ID: id, Range: queue.SlotRange{Lo: lo, Hi: hi}, Created: decideNow.Add(-l.age)},
			Sample:  record.SegmentLoad{ID: id, Last: rateOf(l.last), Hot: l.hot},
		}
		m.Throttled, m.HotSlot = l.throttled, l.hotSlot
		m.Sample.Last.Commits = max(m.Sample.Last.Commits, l.commits)
		for w, x := range l.rates {
			m.Sample.Rates[w] = rateOf(x)
		}
		for b, n := range l.at {
			m.Load[b] = n
		}
		st.Open = append(st.Open, m)
		lo = hi
	}
	return st
}

// describe formats decisions as "split s0 into 2", "merge s1 s2" or "hot s3".
func describe(all []scale.Decision) string {
	var out []string
	for _, d := range all {
		text := string(d.Action)
		for i := range d.Segments {
			text += " " + string(d.Segments[i].Segment.ID)
		}
		if d.Action == record.ActionSplit {
			text += fmt.Sprintf(" into %d", len(d.Ranges))
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func TestDecide(t *testing.T) {
	window := func(w int, x float64) load {
		l := steady(0.9)
		l.rates[w] = x
		return l
	}
	cold, warm := steady(0.1), steady(0.9)
	oneSlot := load{last: 20, rates: [4]float64{20, 20, 20, 20}, slots: 1}
	oneHot := oneSlot
	oneHot.hot = true
	throttled, hotKey := load{throttled: true}, load{throttled: true, hotSlot: new(queue.Slot(7))}
	others := steady(0.9)
	others.slots = queue.Slots - 1
	for name, tc := range map[string]struct {
		state scale.State
		want  string
	}{
		"nothing to do":                {stateOf(catalog.Policy{}, warm), ""},
		"2 minutes at 5 times":         {stateOf(catalog.Policy{}, window(0, 5)), ""},
		"2 minutes above 5 times":      {stateOf(catalog.Policy{}, window(0, 5.1)), "split s0 into 6"},
		"5 minutes at twice":           {stateOf(catalog.Policy{}, window(1, 2)), ""},
		"5 minutes above twice":        {stateOf(catalog.Policy{}, window(1, 2.1)), "split s0 into 3"},
		"10 minutes at the target":     {stateOf(catalog.Policy{}, window(2, 1)), ""},
		"10 minutes above the target":  {stateOf(catalog.Policy{}, window(2, 1.1)), "split s0 into 2"},
		"20 minutes never split":       {stateOf(catalog.Policy{}, window(3, 9)), ""},
		"by the last rate, if greater": {stateOf(catalog.Policy{}, load{last: 12, rates: [4]float64{5.5, 0, 0, 0}}), "split s0 into 12"},
		"16 parts at most":             {stateOf(catalog.Policy{}, steady(100)), "split s0 into 16"},

		"throttled without any commit":   {stateOf(catalog.Policy{}, throttled), "split s0 into 16"},
		"throttled, and young":           {stateOf(catalog.Policy{}, throttled.aged(2*time.Second)), "split s0 into 16"},
		"throttled, one of 16":           {stateOf(catalog.Policy{}, load{throttled: true, slots: 4096}, warm), "split s0 into 4"},
		"throttled, one of 64":           {stateOf(catalog.Policy{}, load{throttled: true, slots: 1024}, warm), "split s0 into 2"},
		"throttled, with a skewed past":  {stateOf(catalog.Policy{}, load{throttled: true, at: map[int]uint64{3: 9}}), "split s0 into 16"},
		"throttled at the maximum":       {stateOf(catalog.Policy{Max: 2}, throttled, cold), ""},
		"throttled beside a busy one":    {stateOf(catalog.Policy{}, throttled, load{commits: 126}), "split s1 into 16, split s0 into 16"},
		"throttled beside a quieter one": {stateOf(catalog.Policy{}, throttled, load{commits: 125}), "split s0 into 16"},
		"throttled by one key":           {stateOf(catalog.Policy{}, hotKey, load{commits: 200}), "split s0 into 3"},
		"throttled with one slot":        {stateOf(catalog.Policy{}, load{throttled: true, slots: 1}, cold), "hot s0"},

		"contended above the target":  {contendedAgo(0, stateOf(catalog.Policy{}, load{last: 3.2})), "split s0 into 7"},
		"contended at the target":     {contendedAgo(0, stateOf(catalog.Policy{}, load{last: 1})), ""},
		"contended before it was old": {contendedAgo(time.Second, stateOf(catalog.Policy{}, load{last: 4}.aged(scale.SplitCooldown))), ""},
		"not contended, a short peak": {stateOf(catalog.Policy{}, load{last: 4}), ""},

		"too many commits to merge":       {stateOf(catalog.Policy{}, load{commits: 40}, load{commits: 40}), ""},
		"commits do not matter to a disk": {stateOf(catalog.Policy{IgnoreCommits: true}, load{commits: 40}, load{commits: 40}), "merge s0 s1"},

		"too young to split":                 {stateOf(catalog.Policy{}, steady(9).aged(scale.SplitCooldown-time.Millisecond)), ""},
		"old enough to split":                {stateOf(catalog.Policy{}, steady(2.5).aged(scale.SplitCooldown)), "split s0 into 3"},
		"too young to merge":                 {stateOf(catalog.Policy{}, cold.aged(scale.MergeCooldown-time.Millisecond), cold), ""},
		"old enough to merge":                {stateOf(catalog.Policy{}, cold.aged(scale.MergeCooldown), cold), "merge s0 s1"},
		"a young segment interrupts a merge": {stateOf(catalog.Policy{}, cold, cold.aged(time.Minute), cold, cold), "merge s2 s3"},

		"greatest load first":           {stateOf(catalog.Policy{}, steady(2.5), steady(4.5), steady(3.5)), "split s1 into 5, split s2 into 4, split s0 into 3"},
		"up to the maximum":             {stateOf(catalog.Policy{Max: 6}, steady(3.5), steady(6.5)), "split s1 into 5"},
		"two more, then the maximum":    {stateOf(catalog.Policy{Max: 7}, steady(3.5), steady(4.5)), "split s1 into 5, split s0 into 2"},
		"at the maximum":                {stateOf(catalog.Policy{Max: 2}, steady(9), steady(9)), ""},
		"above the maximum":             {stateOf(catalog.Policy{Max: 2}, warm, steady(0.8), steady(0.7)), "merge s1 s2"},
		"far above the maximum":         {stateOf(catalog.Policy{Max: 2}, warm, warm, warm, warm), "merge s0 s1, merge s2 s3"},
		"above the maximum, all loaded": {stateOf(catalog.Policy{Max: 2}, steady(9), steady(9), steady(8)), "merge s1 s2"},

		"below the minimum":                           {stateOf(catalog.Policy{Min: 3}, cold), "split s0 into 3"},
		"below the minimum, two":                      {stateOf(catalog.Policy{Min: 3}, cold, steady(0.2)), "split s1 into 2"},
		"far below the minimum":                       {stateOf(catalog.Policy{Min: 40}, cold, cold), "split s0 into 16, split s1 into 16"},
		"below the minimum, young":                    {stateOf(catalog.Policy{Min: 2}, cold.aged(time.Millisecond)), "split s0 into 2"},
		"a split for load counts towards the minimum": {stateOf(catalog.Policy{Min: 4}, steady(1.5), cold), "split s0 into 2, split s1 into 2"},

		"cold segments merge":                {stateOf(catalog.Policy{}, cold, cold, cold), "merge s0 s1 s2"},
		"not below the minimum":              {stateOf(catalog.Policy{Min: 2}, cold, cold, cold), "merge s0 s1"},
		"two runs, one minimum":              {stateOf(catalog.Policy{Min: 4}, cold, cold, warm, cold, cold), "merge s0 s1"},
		"two runs, capacity for both":        {stateOf(catalog.Policy{Min: 3}, cold, cold, warm, cold, cold), "merge s0 s1, merge s3 s4"},
		"a split allows a merge":             {stateOf(catalog.Policy{Min: 4}, steady(1.5), cold, cold, cold), "split s0 into 2, merge s1 s2"},
		"at the minimum":                     {stateOf(catalog.Policy{Min: 2}, cold, cold), ""},
		"together no more than cold":         {stateOf(catalog.Policy{}, steady(0.2), steady(0.2), steady(0.2)), "merge s0 s1"},
		"together too warm":                  {stateOf(catalog.Policy{}, steady(0.3), steady(0.3)), ""},
		"a warm segment separates cold ones": {stateOf(catalog.Policy{}, cold, warm, cold), ""},
		"recently warm":                      {stateOf(catalog.Policy{}, load{rates: [4]float64{0, 0, 0, 0.6}}, cold), ""},
		"at the maximum, cold segments still merge": {
			stateOf(catalog.Policy{Max: 3}, steady(9), cold, cold, cold), "merge s1 s2 s3",
		},

		"one hot slot":        {stateOf(catalog.Policy{}, oneSlot, others), "hot s0"},
		"one hot slot, again": {stateOf(catalog.Policy{}, oneHot, others), ""},
	} {
		got := scale.Decide(tc.state)
		if describe(got) != tc.want {
			t.Errorf("%s: %q, want %q", name, describe(got), tc.want)
		}
		checkDecisions(t, name, tc.state, got)
	}
}

func contendedAgo(d time.Duration, s scale.State) scale.State {
	s.ContendedAt = decideNow.Add(-d)
	return s
}

// checkDecisions checks what must hold for all decisions: no segment is in two of them, the new ranges tile the old
// ones, and the number of segments does not move out of, or further from, the policy's bounds.
func checkDecisions(t *testing.T, name string, s scale.State, all []scale.Decision) {
	t.Helper()
	seen := make(map[queue.SegmentID]bool)
	count := len(s.Open)
	for _, d := range all {
		if d.Reason == "" {
			t.Errorf("%s: %s has no reason", name, describe([]scale.Decision{d}))
		}
		for i := range d.Segments {
			if id := d.Segments[i].Segment.ID; seen[id] {
				t.Errorf("%s: %s is changed twice", name, id)
			} else {
				seen[id] = true
			}
		}
		if d.Action == record.ActionHot {
			continue
		}
		count += len(d.Ranges) - len(d.Segments)
		if len(d.Ranges) > queue.MaxSplit || len(d.Segments) > queue.MaxSplit {
			t.Errorf("%s: %d segments become %d, too many for a transaction", name, len(d.Segments), len(d.Ranges))
		}
		edge := d.Segments[0].Segment.Range.Lo
		for _, r := range d.Ranges {
			if r.Lo != edge || r.Hi <= r.Lo {
				t.Errorf("%s: %v have a gap or overlap at %d", name, d.Ranges, edge)
			}
			edge = r.Hi
		}
		if edge != d.Segments[len(d.Segments)-1].Segment.Range.Hi {
			t.Errorf("%s: %v end at %d", name, d.Ranges, edge)
		}
		for i := range d.Segments[1:] {
			if d.Segments[i].Segment.Range.Hi != d.Segments[i+1].Segment.Range.Lo {
				t.Errorf("%s: %s: the segments are not adjacent", name, describe([]scale.Decision{d}))
			}
		}
	}
	if minSegments := min(s.Policy.Min, len(s.Open)); count < minSegments {
		t.Errorf("%s: %d segments, fewer than %d", name, count, minSegments)
	}
	if most := max(s.Policy.Max, len(s.Open)); count > most {
		t.Errorf("%s: %d segments, more than %d", name, count, most)
	}
}

// A split cuts a range into parts of equal load, or isolates a bucket that has most of the load.
func TestSplitCutsByLoad(t *testing.T) {
	bucket := uint32(queue.Slots / queue.LoadBuckets)
	hot := steady(3)
	for name, tc := range map[string]struct {
		at   map[int]uint64
		x    float64
		p    catalog.Policy
		ends []uint32
	}{
		"nothing counted":              {nil, 3.5, catalog.Policy{}, []uint32{16384, 32768, 49152, 65536}},
		"even":                         {even(10), 3.5, catalog.Policy{}, []uint32{16384, 32768, 49152, 65536}},
		"all of it in one half":        {map[int]uint64{0: 5, 1: 5, 2: 5, 3: 5, 4: 5, 5: 5, 6: 5, 7: 5}, 3.5, catalog.Policy{}, []uint32{8192, 16384, 24576, 65536}},
		"two buckets":                  {map[int]uint64{2: 10, 9: 10}, 1.5, catalog.Policy{}, []uint32{3 * bucket, 65536}},
		"within a bucket":              {map[int]uint64{0: 1, 4: 2, 15: 1}, 1.5, catalog.Policy{}, []uint32{4*bucket + bucket/2, 65536}},
		"a hot bucket":                 {map[int]uint64{4: 85, 9: 15}, 7.5, catalog.Policy{}, []uint32{4 * bucket, 5 * bucket, 65536}},
		"a hot bucket, the first":      {map[int]uint64{0: 85, 9: 15}, 7.5, catalog.Policy{}, []uint32{bucket, 65536}},
		"a hot bucket, the last":       {map[int]uint64{15: 85, 9: 15}, 7.5, catalog.Policy{}, []uint32{15 * bucket, 65536}},
		"a hot bucket, capacity for 2": {map[int]uint64{4: 85, 9: 15}, 7.5, catalog.Policy{Max: 2}, []uint32{4 * bucket, 65536}},
		"almost hot":                   {map[int]uint64{4: 79, 9: 21}, 1.5, catalog.Policy{}, nil},
		"as many as the maximum":       {even(10), 7.5, catalog.Policy{Max: 3}, []uint32{21845, 43691, 65536}},
		"the load of one slot":         {map[int]uint64{7: 1}, 2.5, catalog.Policy{}, []uint32{7 * bucket, 8 * bucket, 65536}},
	} {
		l := hot
		l.at = tc.at
		for i := range l.rates {
			l.rates[i] = tc.x
		}
		l.last = tc.x
		st := stateOf(tc.p, l)
		got := scale.Decide(st)
		checkDecisions(t, name, st, got)
		if len(got) != 1 {
			t.Errorf("%s: got %q, want one decision", name, describe(got))
			continue
		}
		var ends []uint32
		for _, r := range got[0].Ranges {
			ends = append(ends, r.Hi)
		}
		if tc.ends != nil && !slices.Equal(ends, tc.ends) {
			t.Errorf("%s: cut at %v, want %v", name, ends, tc.ends)
		}
	}
}

func even(n uint64) map[int]uint64 {
	out := make(map[int]uint64)
	for i := range queue.LoadBuckets {
		out[i] = n
	}
	return out
}

// Segments that are created to reach the minimum serve future load, which is assumed to be uniform. So none may be much
// wider than the others, wherever a few earlier messages fell.
func TestSplitsForTheMinimumAreEven(t *testing.T) {
	for name, first := range map[string]load{
		"no load":     {},
		"one message": {last: 0.001, at: map[int]uint64{5: 1}},
	} {
		for _, minSegments := range []int{2, 3, 16, 17, 40, 100, 256, 1000} {
			st := stateOf(catalog.Policy{Min: minSegments, Max: minSegments}, first)
			for run := 0; len(st.Open) < minSegments; run++ {
				if run > 4 {
					t.Fatalf("%s: %d of %d segments after %d runs", name, len(st.Open), minSegments, run)
				}
				got := scale.Decide(st)
				checkDecisions(t, name, st, got)
				for _, d := range got {
					i := slices.IndexFunc(st.Open, func(m scale.Measurement) bool { return m.Segment == d.Segments[0].Segment })
					var parts []scale.Measurement
					for _, r := range d.Ranges {
						id := queue.SegmentID(fmt.Sprint("s", r.Lo, "-", r.Hi))
						parts = append(parts, scale.Measurement{Segment: &record.Segment{ID: id, Range: r, Created: decideNow}})
					}
					st.Open = slices.Replace(st.Open, i, i+1, parts...)
				}
			}
			widest := uint32(0)
			for i := range st.Open {
				widest = max(widest, st.Open[i].Segment.Range.Len())
			}
			if most := uint32(2*queue.Slots/minSegments + 2); widest > most {
				t.Errorf("%s: the widest of %d segments has %d slots, want at most about twice the average", name, minSegments, widest)
			}
		}
	}
}

// A few splits isolate a hot slot in a segment of its own.
func TestHotSlotIsIsolated(t *testing.T) {
	const slot = 43210
	r := queue.SlotRange{Lo: 0, Hi: queue.Slots}
	for n := 1; ; n++ {
		st := stateOf(catalog.Policy{}, steady(3))
		st.Open[0].Segment.Range = r
		st.Open[0].Load[r.LoadBucket(slot)] = 1000
		got := scale.Decide(st)
		if len(got) != 1 {
			t.Fatalf("%v: got %q, want one decision", r, describe(got))
		}
		if got[0].Action == record.ActionHot {
			if r.Len() != 1 || n > 6 {
				t.Errorf("after %d splits the slot is in %v, want it alone after at most 5", n-1, r)
			}
			return
		}
		checkDecisions(t, r.String(), st, got)
		i := slices.IndexFunc(got[0].Ranges, func(r queue.SlotRange) bool { return r.Contains(slot) })
		if n > 20 || got[0].Ranges[i].Len() >= r.Len() {
			t.Fatalf("%v is cut into %v", r, got[0].Ranges)
		}
		r = got[0].Ranges[i]
	}
}
