package trigger

import (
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
	// leaseDuration is how long a lease or an awake mark lasts. Both are renewed after half of it.
	leaseDuration = 10 * time.Second
	// successSaveInterval is how old the stored last success may become before it alone justifies a write.
	successSaveInterval = time.Minute
	// StateTTL is how long a state record is kept after its last write. It removes the records of deleted topics and
	// subscriptions.
	StateTTL = 90 * 24 * time.Hour
	// maxAttempts bounds the attempts to write the state or to settle messages.
	maxAttempts = 5
)

// state is a trigger's stored lease and health as last seen. version is 0 if no record is stored.
type state struct {
	record.TriggerState
	version meta.Version
}

func stateOf(item *meta.Item) *state {
	if item != nil {
		if rec, ok := item.Record.(*record.TriggerState); ok {
			return &state{*rec, item.Version}
		}
	}
	return &state{}
}

func (s *Service) readState(ctx context.Context, trigger string) (*state, error) {
	item, err := s.Meta.Get(ctx, record.TriggerStateKey(trigger))
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	return stateOf(&item), nil
}

// replaceBy returns the op that stores next, provided that the stored state is still st.
func (st *state) replaceBy(next *record.TriggerState, ids *queue.IDs) meta.Put {
	put := meta.Put{Record: next, If: meta.At(st.version), Version: meta.NewVersion(ids)}
	if st.version == 0 {
		put.If = meta.Absent()
	}
	return put
}

// healthOf returns the stored health, without the failures that occurred under an earlier config of t.
func (st *state) healthOf(t *record.Trigger) record.TriggerHealth {
	if st.Modified < t.Modified {
		return reconfigured(st.TriggerHealth)
	}
	return st.TriggerHealth
}

// fetchState reads the state, and adopts its health unless the dispatcher has recorded outcomes of its own.
func (d *dispatcher) fetchState(ctx context.Context) error {
	st, err := d.readState(ctx, d.sub.Trigger.ID)
	if err != nil {
		return err
	}
	d.state = st
	if !d.healthRecorded {
		d.health = st.healthOf(d.sub.Trigger)
	}
	d.adoptDeferral()
	return nil
}

// adoptDeferral adopts a Retry-After that another dispatcher has stored.
func (d *dispatcher) adoptDeferral() {
	stored := d.state.healthOf(d.sub.Trigger)
	if stored.DeferredUntil > d.health.DeferredUntil && retryAfterActive(&stored, d.Clock.Millis()) {
		d.health.DeferredUntil = stored.DeferredUntil
	}
}

// leasedByOther reports whether another dispatcher holds the lease.
func (d *dispatcher) leasedByOther(now queue.Millis) bool {
	return d.state.Owner != d.id && unexpired(d.state.Until, now)
}

// healthChanged reports whether the health has changed enough to justify a write.
func (d *dispatcher) healthChanged() bool {
	h, stored := &d.health, &d.state.TriggerHealth
	return h.LastFailure > stored.LastFailure || h.DeferredUntil > stored.DeferredUntil || h.LastSuccess > stored.LastSuccess &&
		(stored.LastFailure > stored.LastSuccess || h.LastSuccess.Sub(stored.LastSuccess) >= successSaveInterval)
}

// saveState stores the health. If lead is set it takes or renews the lease, and otherwise it releases the lease. It
// never takes the lease from another dispatcher.
//
// Unlike meta.Update, it writes without reading first: a failed condition returns the current record, including one
// that an earlier attempt with an unknown outcome wrote.
func (d *dispatcher) saveState(ctx context.Context, lead bool) (err error) {
	for range maxAttempts {
		now := d.Clock.Millis()
		leasedByOther := d.leasedByOther(now)
		if d.state.Owner != d.id {
			d.leaseEnds, d.foreignCounted = 0, false
		}
		if lead && leasedByOther {
			return nil
		}
		next := d.state.TriggerState
		next.Trigger, next.Expires = d.sub.Trigger.ID, now.Add(StateTTL)
		next.LastSuccess = max(next.LastSuccess, d.health.LastSuccess)
		if d.health.LastFailure > next.LastFailure {
			next.LastFailure, next.LastError = d.health.LastFailure, d.health.LastError
		}
		d.adoptDeferral()
		if next.Modified == d.sub.Trigger.Modified {
			next.DeferredUntil = d.health.DeferredUntil
		}
		if !leasedByOther {
			health := d.health
			health.LastSuccess, health.LastFailure, health.LastError = next.LastSuccess, next.LastFailure, next.LastError
			next.TriggerHealth = health
			next.Modified, next.Owner, next.Until = d.sub.Trigger.Modified, 0, 0
			if lead {
				next.Owner, next.Until = d.id, now.Add(leaseDuration)
			}
		}
		put := d.state.replaceBy(&next, d.IDs)
		_, err = d.Meta.Apply(ctx, put)
		switch failed, isFailed := meta.AsConditionFailed(err); {
		case err == nil:
			d.state, d.savedAt = (&state{next, put.Version}), now
			if !leasedByOther {
				d.leaseEnds = next.Until
			}
			return nil
		case isFailed:
			d.state = stateOf(failed.Current)
		case !queue.Retryable(err):
			return err
		}
	}
	return err
}

const (
	// The interval between two polls of the heads grows with the time since the last message, from minPollInterval to
	// maxPollInterval, which is about the time it takes to wake a dispatcher. At least pollIntervalPerHead for each
	// head keeps the cost of the reads near the cost of the dispatcher's running time.
	minPollInterval     = 30 * time.Millisecond
	maxPollInterval     = 250 * time.Millisecond
	pollIntervalPerHead = 10 * time.Millisecond
	// markWriters bounds the concurrent writes of awake marks.
	markWriters = 16
	// maxMarkDuration is less than the horizon, beyond which commits ignore a mark.
	maxMarkDuration = time.Minute
)

// nextPoll returns when to read the heads again.
func (d *dispatcher) nextPoll() queue.Millis {
	if d.backlog.ready > 0 && d.config.BatchWindow == 0 || !d.active { // further commits would affect only the marks
		return d.polledAt.Add(recheckInterval)
	}
	interval := min(max(d.polledAt.Sub(d.lastCommit)/3, minPollInterval), maxPollInterval)
	return d.polledAt.Add(min(max(interval, time.Duration(len(d.m.Open))*pollIntervalPerHead), recheckInterval))
}

// poll reads the heads and adds new commits to the backlog estimate. It returns the segments with new commits whose
// awake mark is missing or expires soon.
func (d *dispatcher) poll(ctx context.Context) (unmarked []queue.SegmentID, _ error) {
	d.polledAt = d.Clock.Millis()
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
			d.backlog.invalidate()
			if old != nil {
				d.loadedAt = 0 // reload the topic to find the successors
			}
		case h.Next > old.Next:
			d.backlog.add(int(h.Next - old.Next))
			d.backlog.noteArrival()
			d.sweep.outdated = true
			d.lastCommit = d.polledAt
			if !unexpired(until, d.polledAt.Add(leaseDuration/2)) {
				unmarked = append(unmarked, h.Segment)
			}
		}
	}
	return unmarked, nil
}

// renewMarks keeps commits from waking dispatchers during a Retry-After or a wait for a rate limit, which may last longer
// than any one mark.
func (d *dispatcher) renewMarks(ctx context.Context) error {
	now := d.Clock.Millis()
	until := d.distantToken(now)
	if retryAfterActive(&d.health, now) {
		until = d.health.DeferredUntil
	}
	if until == 0 {
		return nil
	}
	if _, err := d.poll(ctx); err != nil {
		return err
	}
	return d.mark(ctx, slices.Sorted(maps.Keys(d.heads)), min(until, now.Add(maxMarkDuration)))
}

// mark writes the trigger's awake mark into the heads of the segments. An until of 0 removes the mark.
func (d *dispatcher) mark(ctx context.Context, segments []queue.SegmentID, until queue.Millis) error {
	var ops []record.MarkAwake
	for _, id := range segments {
		ops = append(ops, record.MarkAwake{Segment: id, Trigger: d.sub.Trigger.ID, Until: until})
		d.marked[id] = true
		if until == 0 {
			delete(d.marked, id)
		}
		if h := d.heads[id]; h != nil {
			// Prune the marks of triggers that were deleted during a cooldown, or whose dispatcher died.
			for _, other := range slices.Sorted(maps.Keys(h.AwakeUntil)) {
				if other != d.sub.Trigger.ID && h.AwakeUntil[other].Add(forgetAfter) < d.polledAt {
					ops = append(ops, record.MarkAwake{Segment: id, Trigger: other})
				}
			}
		}
	}
	var g errgroup.Group
	g.SetLimit(markWriters)
	for _, op := range ops {
		g.Go(func() error {
			if _, err := d.Meta.Apply(ctx, op); !meta.IsConditionFailed(err, meta.ReasonAbsent) {
				return err
			}
			return nil
		})
	}
	return g.Wait()
}
