package trigger

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// leaseDuration is how long a lease or an awake mark lasts. Both are renewed after half of it.
	leaseDuration = 10 * time.Second
	// takeoverGrace is how long a dispatcher in Run waits between reading a lease that was not released and taking it. The holder
	// may have missed its renewal only because the store was unavailable. The wait may begin this long before the lease expires.
	takeoverGrace = 2 * time.Second
	// StateTTL is how long a state record is kept after its last write. It removes the records of deleted topics and
	// subscriptions.
	StateTTL = 90 * 24 * time.Hour
	// maxAttempts bounds the attempts to write the state or to settle messages.
	maxAttempts = 5
)

// lease elects one dispatcher among those with the same ID. It is stored in a record.TriggerState. Only one loop may use it.
type lease struct {
	service *Service
	id      string
	owner   meta.Version

	state *state
	// ends is when the lease expires, or 0 unless this owner holds it. savedAt is the time of the last write.
	ends, savedAt queue.Millis
	// term changes whenever another owner may have held the lease.
	term int
	// preempts makes the first acquisition take the lease even if another owner holds it.
	preempts bool
	// grace is takeoverGrace in Run, and otherwise 0. stop ends that wait.
	grace time.Duration
	stop  <-chan struct{}
}

// stateEdit changes the other fields of a lease's record before each attempt to write it.
type stateEdit func(next *record.TriggerState, heldByOther bool)

func newLease(p *participant, life lifetime) *lease {
	l := &lease{service: p.service, id: p.leaseID, owner: p.owner, state: &state{}, preempts: life.giveBack != nil, stop: life.stop}
	if life.run != nil {
		l.grace = takeoverGrace
	}
	return l
}

// fetch reads the lease's record.
func (l *lease) fetch(ctx context.Context) error {
	st, err := l.service.readState(ctx, l.id)
	if err != nil {
		return err
	}
	l.state = st
	return nil
}

// held reports whether this owner has acquired the lease, and has neither released it nor found it taken. It may have
// expired: see valid.
func (l *lease) held() bool { return l.ends != 0 }

// valid reports whether the lease is held and has not expired.
func (l *lease) valid(now queue.Millis) bool { return now < l.ends }

func (l *lease) renewalDue(now queue.Millis) bool { return elapsed(l.savedAt, leaseDuration/2, now) }

// forceRenewal makes a renewal due, which shows whether another owner has taken the lease.
func (l *lease) forceRenewal() { l.savedAt = 0 }

// heldByOtherUntil returns when the takeover of another owner's lease may begin, or 0 if nothing prevents an acquisition.
func (l *lease) heldByOtherUntil(now queue.Millis) queue.Millis {
	if until := l.state.Until.Add(-l.grace); !l.preempts && l.state.Owner != l.owner && unexpired(until, now) {
		return until
	}
	return 0
}

// acquire takes or renews the lease. If another owner holds it, acquire returns nil, and held reports false. edit may be nil.
func (l *lease) acquire(ctx context.Context, edit stateEdit) error { return l.save(ctx, true, edit) }

// release frees the lease unless another owner holds it, and stores the edit in either case. edit may be nil.
func (l *lease) release(ctx context.Context, edit stateEdit) error { return l.save(ctx, false, edit) }

// save writes the record. Unlike meta.Update, it does not read first: a failed condition returns the current record,
// including one that an earlier attempt with an unknown outcome wrote.
func (l *lease) save(ctx context.Context, hold bool, edit stateEdit) (err error) {
	for range maxAttempts {
		now := l.service.Clock.Millis()
		heldByOther := l.heldByOtherUntil(now) != 0
		if l.state.Owner != l.owner {
			l.ends = 0
			l.term++
		}
		if hold && heldByOther {
			return nil
		}
		if l.grace > 0 && l.state.Owner != 0 && l.state.Owner != l.owner {
			if hold && !l.awaitGrace() {
				return nil
			}
			now, heldByOther = l.service.Clock.Millis(), !hold
		}
		next := l.state.TriggerState
		next.Trigger = l.id
		next.Expires = now.Add(StateTTL)
		if edit != nil {
			edit(&next, heldByOther)
		}
		if hold {
			next.Owner, next.Until = l.owner, now.Add(leaseDuration)
		} else if !heldByOther {
			next.Owner, next.Until = 0, 0
		}
		put := l.state.replaceBy(&next, l.service.IDs)
		_, err = l.service.Meta.Apply(ctx, put)
		switch failed, isFailed := meta.AsConditionFailed(err); {
		case err == nil:
			l.state = &state{next, put.Version}
			l.savedAt, l.preempts = now, false
			if !heldByOther {
				l.ends = next.Until
			}
			return nil
		case isFailed:
			l.state = stateOf(failed.Current)
		case !queue.Retryable(err):
			return err
		}
	}
	return err
}

// awaitGrace reports false if the dispatcher is stopped first. If the holder renews the lease meanwhile, the next write fails.
func (l *lease) awaitGrace() bool {
	select {
	case <-time.After(l.grace):
		return true
	case <-l.stop:
		return false
	}
}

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
	return meta.Put{Record: next, If: meta.AtOrAbsent(st.version), Version: meta.NewVersion(ids)}
}
