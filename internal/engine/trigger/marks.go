package trigger

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The pause between two reads of the heads grows with the time since the last message, from pollFirst to pollLast, which is
	// about what waking takes. pollShare for each head keeps the price of the reads near that of the dispatcher's time.
	pollFirst = 30 * time.Millisecond
	pollLast  = 250 * time.Millisecond
	pollShare = 10 * time.Millisecond
	// markWriters bounds the marks that are written at once.
	markWriters = 16
	// longestMark is within the horizon, past which commits ignore a mark.
	longestMark = time.Minute
)

// nextPoll is when the heads are to be read again.
func (d *dispatcher) nextPoll() queue.Millis {
	if d.supply.ready > 0 && d.config.BatchWindow == 0 || !d.active { // more would change nothing but the marks
		return d.polled.Add(lookEvery)
	}
	pause := min(max(d.polled.Sub(d.busy)/3, pollFirst), pollLast)
	return d.polled.Add(min(max(pause, time.Duration(len(d.m.Open))*pollShare), lookEvery))
}

// poll reads the heads, and adds what was committed to the supply. It gives the segments whose commits wake, or soon will.
func (d *dispatcher) poll(ctx context.Context) (unmarked []queue.SegmentID, _ error) {
	d.polled = d.Clock.Millis()
	heads, err := d.Topics.Heads(ctx, d.m, d.m.Open)
	if err != nil {
		return nil, err
	}
	before := d.heads
	d.heads = make(map[queue.SegmentID]*record.Head, len(heads))
	for _, h := range heads {
		d.heads[h.Segment] = h
		until, marked := h.AwakeUntil[d.sub.Trigger.ID]
		if marked {
			d.marked[h.Segment] = true
		}
		switch old := before[h.Segment]; {
		case old == nil || old.Sealed != h.Sealed:
			if d.supply.doubt(); old != nil {
				d.loaded = 0 // there are successors
			}
		case h.Next > old.Next:
			d.supply.add(int(h.Next - old.Next))
			d.supply.arrived()
			if d.busy = d.polled; !holds(until, d.polled.Add(awakeFor/2)) {
				unmarked = append(unmarked, h.Segment)
			}
		}
	}
	return unmarked, nil
}

// renewMarks keeps commits from waking dispatchers during a Retry-After, which may outlast any mark.
func (d *dispatcher) renewMarks(ctx context.Context) error {
	now := d.Clock.Millis()
	if !deferred(&d.health, now) {
		return nil
	}
	if _, err := d.poll(ctx); err != nil {
		return err
	}
	return d.mark(ctx, slices.Sorted(maps.Keys(d.heads)), min(d.health.DeferredUntil, now.Add(longestMark)))
}

// mark writes the trigger's mark in some heads, or with 0 removes it.
func (d *dispatcher) mark(ctx context.Context, segments []queue.SegmentID, until queue.Millis) error {
	var ops []record.MarkAwake
	for _, id := range segments {
		ops = append(ops, record.MarkAwake{Segment: id, Trigger: d.sub.Trigger.ID, Until: until})
		if d.marked[id] = true; until == 0 {
			delete(d.marked, id)
		}
		if h := d.heads[id]; h != nil {
			// A trigger that was deleted while it rested, or whose dispatcher died, has left its mark.
			for _, other := range slices.Sorted(maps.Keys(h.AwakeUntil)) {
				if other != d.sub.Trigger.ID && h.AwakeUntil[other].Add(forgetAfter) < d.polled {
					ops = append(ops, record.MarkAwake{Segment: id, Trigger: other})
				}
			}
		}
	}
	var g errgroup.Group
	g.SetLimit(markWriters)
	errs := make([]error, len(ops))
	for i, op := range ops {
		g.Go(func() error {
			if _, err := d.Meta.Apply(ctx, op); !meta.IsConditionFailed(err, meta.ReasonAbsent) {
				errs[i] = err
			}
			return nil
		})
	}
	return cmp.Or(g.Wait(), cmp.Or(errs...))
}
