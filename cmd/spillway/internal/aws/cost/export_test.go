package cost

import (
	"context"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// partitions counts the write units that each partition key consumes.
type partitions struct {
	meta.Store
	t     testing.TB
	mu    sync.Mutex // guards units
	units map[string]int64
}

func (p *partitions) size(ctx context.Context, key meta.Key) int {
	item, err := p.Get(ctx, key)
	if err != nil {
		return 0
	}
	size, err := dynamometa.SizeOf(&item)
	if err != nil {
		p.t.Error(err)
	}
	return size
}

// counted performs a write of several records and charges each factor times the larger of its old and new size.
func (p *partitions) counted(ctx context.Context, factor int64, write func(), ops ...meta.Op) {
	var keys []meta.Key
	for _, op := range ops {
		keys = append(keys, op.Target())
		if a, ok := op.(record.Append); ok && a.Payload != nil {
			keys = append(keys, a.Payload.Key())
		}
	}
	before := make([]int, len(keys))
	for i, key := range keys {
		before[i] = p.size(ctx, key)
	}
	write()
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, key := range keys {
		p.units[key.PK] += factor * units(max(before[i], p.size(ctx, key)), writeUnit)
	}
}

// Apply implements meta.Store.
func (p *partitions) Apply(ctx context.Context, op meta.Op) (res meta.Result, err error) {
	p.counted(ctx, 1, func() { res, err = p.Store.Apply(ctx, op) }, op)
	return res, err
}

// Transact implements meta.Store.
func (p *partitions) Transact(ctx context.Context, ops []meta.Op) (res []meta.Result, err error) {
	p.counted(ctx, 2, func() { res, err = p.Store.Transact(ctx, ops) }, ops...)
	return res, err
}

// UnitsByPartition runs a workload through compaction. For each kind of partition key, it returns the write units per
// produce call of the busiest key. The kind is the key's prefix, such as "s" for a segment.
func UnitsByPartition(t testing.TB, w Workload) map[string]float64 {
	return unitsByPartition(t, w, func(v *simulation) (calls int, err error) {
		for calls = range v.commits() {
			if err := v.step(t.Context(), calls); err != nil {
				return 0, err
			}
		}
		v.now = v.now.Add(2 * delayTime)
		return calls + 1, v.drain(t.Context(), 1)
	})
}

// UnitsOfDelayed is like UnitsByPartition, per edit or, with cancel, per cancellation of a delayed message.
func UnitsOfDelayed(t testing.TB, cancel bool) map[string]float64 {
	const calls = 100
	w := Workload{Batch: 1, Size: 300, Segments: 1, Delayed: 1, Keep: 30 * 24 * time.Hour}
	return unitsByPartition(t, w, func(v *simulation) (int, error) {
		body := v.bodyOf(0)
		for range calls {
			response, err := v.unmetered.Produce.Produce(t.Context(), produce.Request{Topic: topicName, Messages: []produce.Message{{Body: body}}})
			if err != nil {
				return 0, err
			}
			if id := *response.Runs[0].Delayed; cancel {
				err = v.consume.Delay.Cancel(t.Context(), topicName, id, "")
			} else {
				_, err = v.consume.Delay.Edit(t.Context(), topicName, id, delay.Edit{Body: &body})
			}
			if err != nil {
				return 0, err
			}
		}
		return calls, nil
	})
}

func unitsByPartition(t testing.TB, w Workload, run func(*simulation) (calls int, err error)) map[string]float64 {
	t.Helper()
	v := newSimulation(w)
	if err := v.prepare(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := &partitions{Store: v.records, t: t, units: make(map[string]int64)}
	v.records = p
	v.produce, v.consume, v.compact = v.function(), v.function(), v.function()
	calls, err := run(v)
	if err == nil {
		err = v.compactAll(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	most := map[string]float64{}
	for pk, n := range maps.All(p.units) {
		kind, _, _ := strings.Cut(pk, "/")
		most[kind] = max(most[kind], float64(n)/float64(calls))
	}
	return most
}

// CompactorCost runs the given number of produce calls. It returns the cost of the compactor's store requests per million
// messages, as metered and as a bill charges it.
func CompactorCost(t testing.TB, w Workload, calls int) (metered, billed float64) {
	t.Helper()
	v := newSimulation(w)
	v.fixedCommits = calls
	u, err := v.run(t.Context())
	if err == nil {
		err = measureSingleCall(t.Context(), w, u)
	}
	if err != nil {
		t.Fatal(err)
	}
	stores := func(f *FunctionUsage) float64 { return f.stores(w.Stack).Total }
	return u.perMillion(stores(&u.Compact) + stores(&u.Retention)), u.perMillion(u.compactorCost(w, stores))
}

// Waiting returns Bill.Waiting without running the workload.
func (e *Estimator) Waiting(t testing.TB, w Workload) Waiting {
	t.Helper()
	idle, err := e.idleOf(t.Context(), w.Stack)
	if err != nil {
		t.Fatal(err)
	}
	waiting, _, err := waitingOf(t.Context(), w, idle.waitPrices, evenGaps())
	if err != nil {
		t.Fatal(err)
	}
	return waiting
}
