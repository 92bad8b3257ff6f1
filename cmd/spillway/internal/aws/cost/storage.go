package cost

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// compactionTime is how far keepOrder moves the clock.
	compactionTime = queue.CompactAge + 2*queue.GracePeriod + 6*queue.ClockSlack
	// sweepAge is the age at which both sweeps have checked an upload; sweepEvery and fullSweepEvery are internal/jobs/compact's.
	sweepAge       = 27 * time.Hour
	sweepEvery     = 6 * time.Hour
	fullSweepEvery = 7 * 24 * time.Hour
)

// retention is that of the run's topic. A run compacts only at its end, so it is longer than Keep by the run's own time: otherwise
// messages would be dropped that a deployment merges first.
func (v *world) retention() time.Duration {
	return (v.Keep + time.Duration(v.calls())*v.gap() + 2*delayTime + compactionTime).Truncate(time.Second)
}

// keepOrder compacts what was rolled, and deletes what that replaced. One roll in queue.WorkRolls leaves a
// note; for what came after the last one, a note is put, so that no page is left out.
func (v *world) keepOrder(ctx context.Context) error {
	v.now = v.now.Add(queue.CompactAge + 2*queue.ClockSlack)
	for _, seg := range v.topic.Segments {
		work := &record.Work{Due: queue.MillisOf(v.now), Segment: seg.ID}
		if _, err := v.records.Apply(ctx, meta.Put{Record: work, Version: meta.NewVersion(v.ids)}); err != nil {
			return err
		}
	}
	return v.runCompactor(ctx, v.compact, 2)
}

// runCompactor runs it so many times, with a grace period after each.
func (v *world) runCompactor(ctx context.Context, f *function, times int) error {
	for range times {
		if _, err := f.Compact.Run(ctx); err != nil {
			return err
		}
		v.now = v.now.Add(queue.GracePeriod + 2*queue.ClockSlack)
	}
	return nil
}

// weigh adds up what is stored after compaction.
func (v *world) weigh(ctx context.Context, u *Usage) (err error) {
	u.WrittenObjectBytes = v.objects.written.Load()
	if u.ObjectBytes, err = v.objectBytes(ctx); err != nil {
		return err
	}
	referenced := make(map[string]bool)
	payloads := make(map[string]int64)
	for _, item := range v.memory.All() {
		size, err := dynamometa.SizeOf(&item)
		if err != nil {
			return err
		}
		var refs []record.Ref
		switch r := item.Record.(type) {
		case *record.Payload:
			payloads[r.ID] = int64(size)
			continue
		case *record.Head:
			refs = r.Tail
		case *record.RefPage:
			refs = r.Refs
		case *record.ObjectReference:
		default:
			continue // does not grow with the messages
		}
		u.TableBytes += int64(size)
		for i := range refs {
			referenced[refs[i].Object] = true
		}
	}
	for id, size := range payloads {
		if referenced[id] {
			u.TableBytes += size
		} else {
			u.ExpiringBytes += size
		}
	}
	return nil
}

func (v *world) objectBytes(ctx context.Context) (sum int64, err error) {
	for after, more := "", true; more; {
		page, err := v.objects.List(ctx, "", after, queue.MaxPageSize)
		if err != nil {
			return 0, err
		}
		for _, o := range page.Objects {
			sum += v.objects.sizeOf(o.Key, o.Size)
		}
		after, more = page.Next(), page.More
	}
	return sum, nil
}

// expire lets the messages grow old: the sweeps check them, and retention drops them, whichever comes first.
func (v *world) expire(ctx context.Context, u *Usage) error {
	steps := []func(context.Context, *Usage) error{v.sweep, v.drop}
	if v.Keep < sweepAge {
		steps[0], steps[1] = steps[1], steps[0]
	}
	for _, step := range steps {
		if err := step(ctx, u); err != nil {
			return err
		}
	}
	return nil
}

func (v *world) drop(ctx context.Context, u *Usage) error {
	v.now = v.now.Add(v.retention() + sweepAge) // retention drops an open segment's newest messages up to a day late
	f := v.function()
	if err := v.runCompactor(ctx, f, 3); err != nil {
		return fmt.Errorf("retention: %w", err)
	}
	u.Retention = f.used()
	left, err := v.objectBytes(ctx)
	if err == nil && left > 0 {
		err = fmt.Errorf("retention left %d bytes of objects", left)
	}
	return err
}

// sweep counts what a sweep costs more than one in an empty deployment, which the idle bill has.
func (v *world) sweep(ctx context.Context, u *Usage) error {
	v.now = v.now.Add(sweepAge)
	f, idle := v.function(), newWorld(Workload{Batch: 1, Size: 1, Segments: 1}).function()
	for _, each := range []*function{f, idle} {
		if _, err := each.Compact.Sweep(ctx); err != nil {
			return fmt.Errorf("sweep: %w", err)
		}
	}
	u.Sweep = f.used()
	u.Sweep.Meter = u.Sweep.Meter.Sub(idle.used().Meter)
	return nil
}
