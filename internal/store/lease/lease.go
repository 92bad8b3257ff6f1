// Package lease implements time-bounded ownership of a name. A lease has one holder at a time, and former holders are
// fenced.
//
// Invariants:
//   - The epoch of a name only grows, because the record stays when a lease ends.
//   - A transaction under a lease ([Held.Commit]) takes effect only if nobody else has acquired the lease since. Safety
//     rests on this condition, not on clocks.
//   - A lease is taken over once an observer has seen the same version of it for a whole TTL, by its own clock. Clocks
//     of different processes are never compared. Only the holder's own successor need not wait ([NewResuming]).
//   - A holder counts the TTL from before the write that acquired or renewed the lease, and stops before the TTL ends.
//
// [Keeper.Acquire] never waits, is not fair, and locks one name at a time. Background tasks use it through [Runner], which
// adds waiting, renewal and release.
//
// # The three kinds of leases
//
// Spillway has three kinds of leases. They are separate because each has a different purpose:
//   - A [Keeper]'s leases fence. They protect transactions on other records, such as those of the compactor and the
//     scaler, and a write under a lost lease changes nothing.
//   - A trigger's lease (package trigger) is advisory. It only limits the number of dispatchers, since claims already
//     protect the messages. It expires by the wall clock, so that a short-lived process can evaluate it from a single
//     read instead of observing it for a TTL. [Advisory] is a lease of this kind for the duration of one request.
//   - A reader group's leases (package readers) are held by clients. They are part of the member's record, together
//     with its checkpoints, and the other members decide when they have expired.
package lease

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxAttempts bounds the attempts of one acquisition or commit.
	maxAttempts = 6
	// maxSeen bounds the leases of other holders that a Keeper observes. Forgetting one delays its takeover by a TTL.
	maxSeen = lru.FleetSize
	// The holder treats the last 1/safetyDivisor of the TTL as expired, as a safety margin.
	safetyDivisor = 4
	// minWait is the minimum RetryAfter. The TTL may have ended during a slow read.
	minWait = time.Millisecond
)

// Keeper acquires leases for one process. It is safe for concurrent use.
type Keeper struct {
	meta  meta.Store
	ids   *queue.IDs
	clock queue.Clock
	owner string
	// resumes is set by NewResuming.
	resumes bool

	mu   sync.Mutex // guards seen
	seen lru.Unsynchronized[string, observation]
}

// observation is a version of another holder's lease, and the time at which it was first seen.
type observation struct {
	version meta.Version
	at      time.Time
}

// New returns a Keeper. clock should be monotonic, as time.Now is. On Lambda the monotonic clock stops while the
// process is frozen between invocations, so clock must be the wall clock there. Otherwise the lease of a crashed
// process would end hours late.
func New(store meta.Store, ids *queue.IDs, clock queue.Clock) *Keeper {
	return &Keeper{meta: store, ids: ids, clock: clock, owner: ids.ID(), seen: lru.NewUnsynchronized[string, observation](maxSeen, nil)}
}

// NewResuming returns a Keeper that does not wait for a lease that was last acquired under the same owner, so that a process
// continues at once after an outage or a failover. The earlier holder is fenced as in any takeover. owner must be unique to one
// task in one process. If it is empty, the Keeper resumes only its own leases.
func NewResuming(store meta.Store, ids *queue.IDs, clock queue.Clock, owner string) *Keeper {
	k := New(store, ids, clock)
	k.owner, k.resumes = cmp.Or(owner, k.owner), true
	return k
}

// Acquire acquires the lease of a name if it is new, was released, or has been unchanged for a whole TTL while this
// Keeper observed it. It costs one read and one write.
//
// A new lease is created only if the given checks hold. So a record can be deleted together with the lease that
// protects it, without the lease being created again.
//
// Besides the store's errors it returns:
//   - Conflict, with RetryAfter, if another process holds the lease.
//   - NotFound if one of the given checks fails.
//   - OutcomeUnknown if the lease may have been acquired, or may still be. Nobody can use it then until its TTL is
//     over.
func (k *Keeper) Acquire(ctx context.Context, name string, ttl time.Duration, checks ...meta.Check) (*Held, error) {
	a := acquisition{keeper: k, name: name, ttl: ttl, attempts: make(map[meta.Version]time.Time)}
	var last error
	for range maxAttempts {
		start := k.clock()
		next := &record.Lease{Name: name, Owner: k.owner, Epoch: 1, TTL: ttl}
		put := meta.Put{Record: next, If: meta.Absent(), Version: meta.NewVersion(k.ids)}
		old, version, err := meta.Fetch[*record.Lease](ctx, k.meta, record.LeaseKey(name))
		switch {
		case queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, a.wrapUnknown(err)
		default:
			if began, mine := a.attempts[version]; mine {
				return a.held(old, version, began), nil // an earlier attempt took effect late
			}
			if wait := k.wait(old, version, start); wait > 0 {
				// Our earlier attempts can no longer succeed, because their conditions no longer hold.
				return nil, &queue.Error{
					Op: "acquire lease", Subject: name, Kind: queue.KindConflict, RetryAfter: wait,
					Message: "another process holds it",
				}
			}
			next.Epoch, next.Value, put.If = old.Epoch+1, old.Value, meta.At(version)
			next.Advisory = old.Advisory
			a.tookOver = a.tookOver || !old.Free
		}
		a.attempts[put.Version] = start
		err = k.put(ctx, put, old == nil, checks)
		failed, conditionFailed := meta.AsConditionFailed(err)
		switch {
		case err == nil:
			return a.held(next, put.Version, start), nil
		case conditionFailed && old == nil && failed.Reason != meta.ReasonExists:
			return nil, &queue.Error{
				Op: "acquire lease", Subject: name, Kind: queue.KindNotFound, Err: err,
				Message: "the record that the lease protects no longer exists",
			}
		case conditionFailed: // another process was faster, or an earlier attempt took effect late
		case queue.Is(err, queue.KindOutcomeUnknown):
			a.unknown = true
		default:
			return nil, a.wrapUnknown(err)
		}
		if a.unknown {
			// This attempt or an earlier one may have succeeded. If so, the record has its version.
			barrier := k.meta.Barrier()
			stored, version, readErr := meta.Fetch[*record.Lease](ctx, k.meta, put.Target())
			if began, mine := a.attempts[version]; readErr == nil && mine {
				if err := barrier.Wait(ctx); err != nil {
					return nil, err
				}
				return a.held(stored, version, began), nil
			}
		}
		last = err
	}
	return nil, a.wrapUnknown(&queue.Error{
		Op: "acquire lease", Subject: name, Kind: queue.KindConflict, Err: last,
		Message: "other processes keep acquiring it",
	})
}

// acquisition is the state of one call of Acquire.
type acquisition struct {
	keeper *Keeper
	name   string
	ttl    time.Duration
	// attempts maps the version of each attempt to its start time. unknown is set if the outcome of an attempt is
	// unknown.
	attempts map[meta.Version]time.Time
	unknown  bool
	// tookOver is set if the previous holder did not release the lease.
	tookOver bool
}

func (a *acquisition) held(l *record.Lease, v meta.Version, began time.Time) *Held {
	return &Held{keeper: a.keeper, lease: l, version: v, validUntil: began.Add(a.ttl - a.ttl/safetyDivisor), tookOver: a.tookOver}
}

// wrapUnknown returns err, wrapped as OutcomeUnknown if the outcome of an attempt is unknown.
func (a *acquisition) wrapUnknown(err error) error {
	if !a.unknown {
		return err
	}
	return &queue.Error{Op: "acquire lease", Subject: a.name, Kind: queue.KindOutcomeUnknown, Err: err}
}

// put writes the lease. If that creates the record, the given checks must hold too.
func (k *Keeper) put(ctx context.Context, put meta.Put, create bool, checks []meta.Check) error {
	if !create || len(checks) == 0 {
		_, err := k.meta.Apply(ctx, put)
		return err
	}
	ops := []meta.Op{put}
	for _, check := range checks {
		ops = append(ops, check)
	}
	_, err := k.meta.Transact(ctx, ops)
	return err
}

// wait returns how long the Keeper must wait before it may take over a lease, or 0 if it may do so now. readStart is
// when the read that returned l began.
//
// A version counts as observed from the end of the first read that returned it to the start of the last one. A read may
// be slow, and the version may have been written just before the response.
func (k *Keeper) wait(l *record.Lease, version meta.Version, readStart time.Time) time.Duration {
	readEnd := k.clock()
	k.mu.Lock()
	defer k.mu.Unlock()
	if l.Free || k.resumes && l.Owner == k.owner {
		k.seen.Remove(l.Name)
		return 0
	}
	s, ok := k.seen.Get(l.Name)
	if !ok || s.version != version {
		s = observation{version, readEnd}
		k.seen.Add(l.Name, s)
	}
	if end := s.at.Add(l.TTL); readStart.Before(end) {
		return max(end.Sub(readEnd), minWait)
	}
	// Keep the observation. If our write gets no response and fails, the next attempt should not have to wait again.
	return 0
}

// Held is an acquired lease. It is not safe for concurrent use.
type Held struct {
	keeper     *Keeper
	lease      *record.Lease
	version    meta.Version
	validUntil time.Time
	lost       bool
	tookOver   bool
}

// TookOver reports whether the previous holder did not release the lease. That holder may still complete writes that it
// began earlier, unless they go through Commit.
func (h *Held) TookOver() bool { return h.tookOver }

// Epoch returns the lease's epoch, which grows with every acquisition.
func (h *Held) Epoch() queue.Epoch { return h.lease.Epoch }

// Value returns the value that is stored with the lease, as the previous holder left it or as this one last set it.
func (h *Held) Value() uint64 { return h.lease.Value }

// Valid reports whether the lease should still be held. If not, the holder should stop. It makes no store call, and
// Commit is safe whatever Valid returns.
func (h *Held) Valid() bool { return !h.lost && h.keeper.clock().Before(h.validUntil) }

// Commit commits ops in one transaction that takes effect only if the lease is still held. The transaction also renews
// the lease and stores value in it. It takes at most meta.MaxTransactOps-1 ops.
//
// It returns:
//   - Fenced if the lease was lost. Nothing was changed, or will be.
//   - *meta.ConditionFailed for one of ops, with its Index in ops, or Throttled or Unavailable. Nothing was changed.
//   - OutcomeUnknown, after which the lease must not be used any more.
func (h *Held) Commit(ctx context.Context, value uint64, ops ...meta.Op) error {
	next := *h.lease
	next.Value = value
	return h.commit(ctx, &next, ops)
}

// SetValue sets the value that the next write of the lease stores. If the holder crashes before that write, the
// previous value stays.
func (h *Held) SetValue(value uint64) {
	next := *h.lease
	next.Value = value
	h.lease = &next
}

// KeepAlive calls SetValue, and renews the lease if half of its TTL has passed.
func (h *Held) KeepAlive(ctx context.Context, value uint64) error {
	h.SetValue(value)
	if h.validUntil.Sub(h.keeper.clock()) > h.lease.TTL/2-h.lease.TTL/safetyDivisor {
		return nil
	}
	return h.Commit(ctx, value)
}

// Release ends the lease early, so that other processes need not wait. The record stays.
func (h *Held) Release(ctx context.Context) error {
	next := *h.lease
	next.Free = true
	err := h.commit(ctx, &next, nil)
	h.lost = true
	return err
}

func (h *Held) commit(ctx context.Context, next *record.Lease, ops []meta.Op) error {
	fenced := &queue.Error{Op: "commit under lease", Subject: next.Name, Kind: queue.KindFenced, Message: "the lease was lost"}
	if h.lost {
		return fenced
	}
	// All attempts have the same condition and version, so at most one of them succeeds.
	guard := meta.Put{Record: next, If: meta.At(h.version), Version: meta.NewVersion(h.keeper.ids)}
	all := append([]meta.Op{guard}, ops...)
	unknown := func(err error) error {
		h.lost = true
		return &queue.Error{Op: "commit under lease", Subject: next.Name, Kind: queue.KindOutcomeUnknown, Err: err}
	}
	var err error
	// inDoubt is set once an attempt got no response. That attempt may still succeed.
	inDoubt := false
	for range maxAttempts {
		start := h.keeper.clock()
		if len(ops) == 0 {
			_, err = h.keeper.meta.Apply(ctx, guard) // half the price of a transaction
		} else {
			_, err = h.keeper.meta.Transact(ctx, all)
		}
		if err == nil {
			h.renewed(next, guard.Version, start)
			return nil
		}
		failed, conditionFailed := meta.AsConditionFailed(err)
		switch {
		case queue.Is(err, queue.KindOutcomeUnknown):
			inDoubt = true
		case conditionFailed && failed.Index == 0:
			if !inDoubt {
				h.lost = true
				return fenced
			}
			// The guard may have failed because an earlier attempt took effect late.
		case inDoubt:
			return unknown(err)
		default:
			if conditionFailed {
				failed.Index-- // the caller does not know of the guard
			}
			return err
		}
		barrier := h.keeper.meta.Barrier()
		_, stored, readErr := meta.Fetch[*record.Lease](ctx, h.keeper.meta, guard.Target())
		switch {
		case readErr != nil:
			return unknown(err)
		case stored == guard.Version: // the whole transaction succeeded
			h.renewed(next, stored, start)
			return barrier.Wait(ctx)
		case stored != h.version:
			// The lease was taken over. An attempt without a response may have succeeded before that, but only the
			// other records of the transaction would show it.
			return unknown(err)
		}
	}
	return unknown(err)
}

func (h *Held) renewed(l *record.Lease, v meta.Version, start time.Time) {
	h.lease, h.version, h.validUntil = l, v, start.Add(l.TTL-l.TTL/safetyDivisor)
}
