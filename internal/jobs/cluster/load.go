package cluster

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// counterSlots bounds the segments that are counted in one tick. A segment can use counterProbes of the slots.
	counterSlots  = 2048
	counterProbes = 4
	// maxReported bounds the segments in a server's record.
	maxReported = 128
	// loadHalfLife is the half-life of the moving averages.
	loadHalfLife = time.Second
	// minLoad is the load below which a segment is forgotten, in requests per second.
	minLoad = 0.5
)

// requestCounter counts the requests of the busiest segments in a fixed hash table, without locks. A race may lose or
// misattribute a few requests.
type requestCounter struct {
	total atomic.Int64
	slots [counterSlots]counterSlot
}

type counterSlot struct {
	segment atomic.Pointer[record.Segment]
	count   atomic.Int64
}

// Observe implements ownership.Router.
func (m *Member) Observe(seg *record.Segment) {
	m.requests.total.Add(1)
	hash := uint32(2166136261) // FNV-1a, which unlike maphash is the same in every run of the simulator
	for i := range len(seg.ID) {
		hash = (hash ^ uint32(seg.ID[i])) * 16777619
	}
	var quietest *counterSlot
	for i := range uint32(counterProbes) {
		slot := &m.requests.slots[(hash+i)%counterSlots]
		if counted := slot.segment.Load(); counted != nil && counted.ID == seg.ID {
			slot.count.Add(1)
			return
		}
		if quietest == nil || slot.count.Load() < quietest.count.Load() {
			quietest = slot
		}
	}
	quietest.segment.Store(seg)
	quietest.count.Store(1)
}

// loadAverages has moving averages of the requests per second.
type loadAverages struct {
	updated time.Time
	total   float64
	// busiest is in descending order of load.
	busiest []segmentAverage
	// busy is set when a segment reaches busyLoad, and cleared when all are below half of that.
	busy bool
}

type segmentAverage struct {
	segment *record.Segment
	load    float64
}

// update adds the counts to the averages, and resets them.
func (l *loadAverages) update(counter *requestCounter, now time.Time) {
	seconds := now.Sub(l.updated).Seconds()
	l.updated = now
	if seconds <= 0 {
		return
	}
	decay := math.Exp2(-seconds / loadHalfLife.Seconds())
	weight := (1 - decay) / seconds
	l.total = l.total*decay + float64(counter.total.Swap(0))*weight

	averages := make(map[queue.SegmentID]segmentAverage, len(l.busiest))
	for _, old := range l.busiest {
		averages[old.segment.ID] = segmentAverage{old.segment, old.load * decay}
	}
	for i := range counter.slots {
		slot := &counter.slots[i]
		if count := slot.count.Swap(0); count > 0 {
			seg := slot.segment.Load()
			averages[seg.ID] = segmentAverage{seg, averages[seg.ID].load + float64(count)*weight}
		}
	}
	maps.DeleteFunc(averages, func(_ queue.SegmentID, a segmentAverage) bool { return a.load < minLoad })
	sorted := slices.SortedFunc(maps.Values(averages), func(a, b segmentAverage) int {
		return cmp.Or(cmp.Compare(b.load, a.load), cmp.Compare(a.segment.ID, b.segment.ID))
	})
	l.busiest = sorted[:min(len(sorted), maxReported)]

	threshold := float64(busyLoad)
	if l.busy {
		threshold /= 2
	}
	l.busy = len(sorted) > 0 && sorted[0].load >= threshold
}
