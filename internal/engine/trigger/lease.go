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
}

// stateEdit changes the other fields of a lease's record before each attempt to write it.
type stateEdit func(next *record.TriggerState, heldByOther bool)

func (s *Service) newLease(id string) *lease {
	return &lease{service: s, id: id, owner: meta.NewVersion(s.IDs), state: &state{}}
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

// heldByOtherUntil returns when another owner's lease expires, or 0 if there is none.
func (l *lease) heldByOtherUntil(now queue.Millis) queue.Millis {
	if !l.preempts && l.state.Owner != l.owner && unexpired(l.state.Until, now) {
		return l.state.Until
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
