package trigger

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// awakeFor is how long a lease and a mark last; both are renewed after half of it.
	awakeFor = 10 * time.Second
	// successEvery is how old the stored last success may get before it alone is worth a write.
	successEvery = time.Minute
	// stateTTL is how long a state outlives its last write, and so a deleted topic or subscription.
	stateTTL = 90 * 24 * time.Hour
	// maxTries bounds the attempts of a write of the state, or of settling messages.
	maxTries = 5
)

// state is a trigger's state as it was last seen; version is 0 if none is stored.
type state struct {
	record.TriggerState
	version meta.Version
}

func stateIn(item *meta.Item) *state {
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
	return stateIn(&item), nil
}

// healthOf does not hold the failures under an earlier config against a trigger.
func (st *state) healthOf(t *record.Trigger) record.TriggerHealth {
	if st.Modified < t.Modified {
		return reconfigured(st.TriggerHealth)
	}
	return st.TriggerHealth
}

// fetchState reads the state, and takes its health unless the dispatcher has news of its own.
func (d *dispatcher) fetchState(ctx context.Context) error {
	st, err := d.readState(ctx, d.sub.Trigger.ID)
	if err != nil {
		return err
	}
	if d.state = st; !d.called {
		d.health = st.healthOf(d.sub.Trigger)
	}
	d.adoptDeferral()
	return nil
}

// adoptDeferral takes over a Retry-After that another dispatcher has stored.
func (d *dispatcher) adoptDeferral() {
	stored := d.state.healthOf(d.sub.Trigger)
	if stored.DeferredUntil > d.health.DeferredUntil && deferred(&stored, d.Clock.Millis()) {
		d.health.DeferredUntil = stored.DeferredUntil
	}
}

// rival reports whether another dispatcher leads.
func (d *dispatcher) rival(now queue.Millis) bool {
	return d.state.Owner != d.id && holds(d.state.Until, now)
}

// news reports whether the health is worth a write of its own.
func (d *dispatcher) news() bool {
	h, stored := &d.health, &d.state.TriggerHealth
	return h.LastFailure > stored.LastFailure || h.DeferredUntil > stored.DeferredUntil || h.LastSuccess > stored.LastSuccess &&
		(stored.LastFailure > stored.LastSuccess || h.LastSuccess.Sub(stored.LastSuccess) >= successEvery)
}

// save stores the health, and takes or renews the lease, or gives it up. It does not take it from a rival.
func (d *dispatcher) save(ctx context.Context, lead bool) (err error) {
	for range maxTries {
		now := d.Clock.Millis()
		rival := d.rival(now)
		if d.state.Owner != d.id {
			d.leaseEnds, d.counted = 0, false
		}
		if lead && rival {
			return nil
		}
		next := d.state.TriggerState
		next.Trigger, next.Expires = d.sub.Trigger.ID, now.Add(stateTTL)
		if next.LastSuccess = max(next.LastSuccess, d.health.LastSuccess); d.health.LastFailure > next.LastFailure {
			next.LastFailure, next.LastError = d.health.LastFailure, d.health.LastError
		}
		if d.adoptDeferral(); next.Modified == d.sub.Trigger.Modified {
			next.DeferredUntil = d.health.DeferredUntil
		}
		if !rival {
			own := d.health
			own.LastSuccess, own.LastFailure, own.LastError = next.LastSuccess, next.LastFailure, next.LastError
			next.TriggerHealth = own
			if next.Modified, next.Owner, next.Until = d.sub.Trigger.Modified, 0, 0; lead {
				next.Owner, next.Until = d.id, now.Add(awakeFor)
			}
		}
		put := meta.Put{Record: &next, If: meta.At(d.state.version), Version: meta.NewVersion(d.IDs)}
		if d.state.version == 0 {
			put.If = meta.Absent()
		}
		_, err = d.Meta.Apply(ctx, put)
		switch r, refused := meta.AsConditionFailed(err); {
		case err == nil:
			if d.state, d.saved = (&state{next, put.Version}), now; !rival {
				d.leaseEnds = next.Until
			}
			return nil
		case refused:
			d.state = stateIn(r.Current)
		case !queue.Retryable(err):
			return err
		}
	}
	return err
}
