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
	// counterSlots bounds the topics that are counted in one tick. A topic can use counterProbes of the slots.
	counterSlots  = 2048
	counterProbes = 4
	// maxReported bounds the topics in a server's report.
	maxReported = 128
	// loadHalfLife is the half-life of the moving averages.
	loadHalfLife = time.Second
	// minLoad is the load below which a topic is forgotten, in requests per second.
	minLoad = 0.5
)

// requestCounter counts the requests of the busiest topics in a fixed hash table, without locks. A race may lose or
// misattribute a few requests.
type requestCounter struct {
	total atomic.Int64
	slots [counterSlots]counterSlot
}

type counterSlot struct {
	// segment is any segment of the topic.
	segment atomic.Pointer[record.Segment]
	count   atomic.Int64
}

// Observe implements ownership.Router.
func (m *Member) Observe(seg *record.Segment) {
	m.requests.total.Add(1)
	first := hash(0, string(seg.Topic))
	var quietest *counterSlot
	for i := range uint64(counterProbes) {
		slot := &m.requests.slots[(first+i)%counterSlots]
		if counted := slot.segment.Load(); counted != nil && counted.Topic == seg.Topic {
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
	busiest map[queue.TopicID]float64
	// busy is set when a topic reaches busyLoad, and cleared when all are below half of that.
	busy bool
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

	averages := make(map[queue.TopicID]float64, len(l.busiest))
	for topic, load := range l.busiest {
		averages[topic] = load * decay
	}
	for i := range counter.slots {
		slot := &counter.slots[i]
		if slot.count.Load() > 0 {
			count := slot.count.Swap(0)
			averages[slot.segment.Load().Topic] += float64(count) * weight
		}
	}
	maps.DeleteFunc(averages, func(_ queue.TopicID, load float64) bool { return load < minLoad })
	sorted := busiestFirst(averages)
	for _, topic := range sorted[min(len(sorted), maxReported):] {
		delete(averages, topic)
	}
	l.busiest = averages

	threshold := float64(busyLoad)
	if l.busy {
		threshold /= 2
	}
	l.busy = len(sorted) > 0 && averages[sorted[0]] >= threshold
}

func busiestFirst[Load int | float64](loads map[queue.TopicID]Load) []queue.TopicID {
	return slices.SortedFunc(maps.Keys(loads), func(a, b queue.TopicID) int { return cmp.Or(cmp.Compare(loads[b], loads[a]), cmp.Compare(a, b)) })
}
