// Package lease implements time-bounded ownership of a name: one holder at a time, and fencing of former ones.
//
// Vocabulary: a keeper takes leases for one process; held is a lease that was taken; a guard is the op that makes a transaction
// conditional on the lease.
//
// Invariants:
//   - Epochs of a name only grow, because the record stays when a lease ends.
//   - A transaction under a lease (Held.Commit) takes effect only if nobody else has taken the lease. Safety depends on
//     that, not on clocks.
//   - A lease is taken over once an observer has seen the same version of it for its whole TTL by its own clock. Clocks are
//     never compared.
//   - A holder counts its TTL from before the write that got the lease, and stops before its end.
//
// Non-goals: waiting for a lease; fairness; leases on several names at once.
package lease

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxTries bounds the store calls of one step.
	maxTries = 6
	// maxSeen bounds the leases of others that a keeper observes; forgetting one costs its TTL.
	maxSeen = 10_000
	// slack: a holder stops 1/slack of the TTL before its end.
	slack = 4
	// leastWait is the least RetryAfter: the TTL may have ended during a slow read.
	leastWait = time.Millisecond
)

// Keeper takes leases. Safe for concurrent use.
type Keeper struct {
	meta  meta.Store
	ids   *queue.IDs
	clock queue.Clock
	owner string

	mu   sync.Mutex // guards seen
	seen map[string]sighting
}

// sighting is which version of another's lease was seen, and when first.
type sighting struct {
	version meta.Version
	at      time.Time
}

// New makes a keeper. clock should be monotonic, as time.Now is. On Lambda, where that clock stops with the process between
// calls, it must be the wall clock, or the lease of a crashed process would end hours late.
func New(store meta.Store, ids *queue.IDs, clock queue.Clock) *Keeper {
	return &Keeper{meta: store, ids: ids, clock: clock, owner: ids.ID(), seen: make(map[string]sighting)}
}

// Acquire takes the lease of a name if it is new, was released, or has been unchanged for its whole TTL while this keeper
// observed it. It costs a read and a write.
//
// A new lease is created only if the given checks hold. So the record that the lease protects can be removed together with the
// lease, without the lease being created again.
//
// Errors: Conflict, with RetryAfter, if another holds it; NotFound if a given check fails; OutcomeUnknown if it may have been
// taken, or may still be: then nobody has it until its TTL is over; the store's.
func (k *Keeper) Acquire(ctx context.Context, name string, ttl time.Duration, given ...meta.Check) (*Held, error) {
	t := taking{keeper: k, name: name, ttl: ttl, tries: make(map[meta.Version]time.Time)}
	var last error
	for range maxTries {
		start := k.clock()
		next := &record.Lease{Name: name, Owner: k.owner, Epoch: 1, TTL: ttl}
		put := meta.Put{Record: next, If: meta.Absent(), Version: meta.NewVersion(k.ids)}
		old, version, err := meta.Fetch[*record.Lease](ctx, k.meta, record.LeaseKey(name))
		switch {
		case queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, t.unsure(err)
		default:
			if began, mine := t.tries[version]; mine {
				return t.held(old, version, began), nil // by an earlier write, which came late
			}
			if wait := k.wait(old, version, start); wait > 0 {
				// Our earlier writes can no longer succeed: their conditions do not hold any more.
				return nil, &queue.Error{
					Op: "acquire lease", Subject: name, Kind: queue.KindConflict, RetryAfter: wait,
					Message: "another holds it",
				}
			}
			next.Epoch, next.Value, put.If = old.Epoch+1, old.Value, meta.At(version)
			t.over = t.over || !old.Free
		}
		t.tries[put.Version] = start
		switch err = k.put(ctx, put, old == nil, given); {
		case isRefused(err) && !meta.IsConditionFailed(err, meta.ReasonExists) && old == nil:
			return nil, &queue.Error{Op: "acquire lease", Subject: name, Kind: queue.KindNotFound, Message: "what the lease protects is gone", Err: err}
		case err == nil:
			return t.held(next, put.Version, start), nil
		case queue.Is(err, queue.KindOutcomeUnknown), isRefused(err):
			// This write or an earlier one may have succeeded: then the record has its version.
			mine, got, ferr := meta.Fetch[*record.Lease](ctx, k.meta, put.Target())
			if ferr == nil && !t.tries[got].IsZero() {
				return t.held(mine, got, t.tries[got]), nil
			}
			// A refusal alone proves nothing: the store's client may have resent the write, and this is the second response.
			t.lost = t.lost || !isRefused(err) || ferr != nil && !queue.Is(ferr, queue.KindNotFound)
		default:
			return nil, t.unsure(err)
		}
		last = err
	}
	return nil, t.unsure(&queue.Error{Op: "acquire lease", Subject: name, Kind: queue.KindConflict, Message: "others keep taking it", Err: last})
}

// taking is one call of Acquire.
type taking struct {
	keeper *Keeper
	name   string
	ttl    time.Duration
	// tries are the versions that it tried to put, and when each attempt began; lost says that the outcome of one is unknown.
	tries map[meta.Version]time.Time
	lost  bool
	// over says that the last holder has not released it.
	over bool
}

func (t *taking) held(l *record.Lease, v meta.Version, began time.Time) *Held {
	return &Held{keeper: t.keeper, lease: l, version: v, until: began.Add(t.ttl - t.ttl/slack), over: t.over}
}

// unsure is the error of a call with a write whose outcome may be unknown.
func (t *taking) unsure(err error) error {
	if !t.lost {
		return err
	}
	return &queue.Error{Op: "acquire lease", Subject: t.name, Kind: queue.KindOutcomeUnknown, Err: err}
}

// put takes the lease; if it is created the given checks must hold.
func (k *Keeper) put(ctx context.Context, put meta.Put, made bool, given []meta.Check) error {
	if !made || len(given) == 0 {
		_, err := k.meta.Apply(ctx, put)
		return err
	}
	ops := []meta.Op{put}
	for _, check := range given {
		ops = append(ops, check)
	}
	_, err := k.meta.Transact(ctx, ops)
	return err
}

// wait says how long the keeper must wait for the lease; 0 if it may take it. asked is when the read began that found it. A
// version counts as observed from the end of the first read that found it to the beginning of the last one: a read may be
// slow, and its result may have been written just before the response.
func (k *Keeper) wait(l *record.Lease, version meta.Version, asked time.Time) time.Duration {
	answered := k.clock()
	k.mu.Lock()
	defer k.mu.Unlock()
	if l.Free {
		delete(k.seen, l.Name)
		return 0
	}
	s, ok := k.seen[l.Name]
	if !ok || s.version != version {
		if len(k.seen) >= maxSeen {
			clear(k.seen)
		}
		s = sighting{version, answered}
		k.seen[l.Name] = s
	}
	if end := s.at.Add(l.TTL); asked.Before(end) {
		return max(end.Sub(answered), leastWait)
	}
	// It stays in seen: an attempt without a response may still succeed, so the next one must not have to wait.
	return 0
}

func isRefused(err error) bool {
	_, ok := meta.AsConditionFailed(err)
	return ok
}

// Held is a lease that was taken. Not safe for concurrent use.
type Held struct {
	keeper  *Keeper
	lease   *record.Lease
	version meta.Version
	until   time.Time
	lost    bool
	over    bool
}

// TookOver reports whether the last holder has not released the lease. It may still write what it began before, unless that goes
// through Commit.
func (h *Held) TookOver() bool { return h.over }

// Epoch is the lease's.
func (h *Held) Epoch() queue.Epoch { return h.lease.Epoch }

// Value is what the last holder left, or the last Commit of this one.
func (h *Held) Value() uint64 { return h.lease.Value }

// Valid reports whether the lease should still be held; if not, the holder should stop. It makes no store call, and Commit is
// safe whatever it says.
func (h *Held) Valid() bool { return !h.lost && h.keeper.clock().Before(h.until) }

// Commit carries out ops in one transaction that takes effect only if the lease is still held, renews
// it, and leaves value in it. At most meta.MaxTransactOps-1 ops.
//
// Errors: Fenced if the lease was lost: nothing was changed, nor will be; *meta.Refused of one of ops, with its Index among
// them, Throttled and Unavailable: nothing was changed; OutcomeUnknown, after which the lease must not be used any more.
func (h *Held) Commit(ctx context.Context, value uint64, ops ...meta.Op) error {
	next := *h.lease
	next.Value = value
	return h.commit(ctx, &next, ops)
}

// SetValue has the next write of the lease leave value in it; a holder that crashes before leaves the former one.
func (h *Held) SetValue(value uint64) {
	next := *h.lease
	next.Value = value
	h.lease = &next
}

// KeepAlive is Leave, and renews the lease if half of its time is over.
func (h *Held) KeepAlive(ctx context.Context, value uint64) error {
	if h.SetValue(value); h.until.Sub(h.keeper.clock()) > h.lease.TTL/2-h.lease.TTL/slack {
		return nil
	}
	return h.Commit(ctx, value)
}

// Release ends the lease early, so that others need not wait. The record stays.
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
	// All attempts put the same version, so only one of them can succeed.
	guard := meta.Put{Record: next, If: meta.At(h.version), Version: meta.NewVersion(h.keeper.ids)}
	all := append([]meta.Op{guard}, ops...)
	unknown := func(err error) error {
		h.lost = true
		return &queue.Error{Op: "commit under lease", Subject: next.Name, Kind: queue.KindOutcomeUnknown, Err: err}
	}
	var err error
	// unsure: an attempt had no response, and may still succeed.
	unsure := false
	for range maxTries {
		start := h.keeper.clock()
		if len(ops) == 0 {
			_, err = h.keeper.meta.Apply(ctx, guard) // for half the price
		} else {
			_, err = h.keeper.meta.Transact(ctx, all)
		}
		if err == nil {
			h.renewed(next, guard.Version, start)
			return nil
		}
		refused, isRefusal := meta.AsConditionFailed(err)
		switch {
		case !isRefusal && !queue.Is(err, queue.KindOutcomeUnknown), isRefusal && refused.Index > 0:
			if unsure {
				return unknown(err)
			}
			if isRefusal {
				refused.Index--
			}
			return err
		case !isRefusal:
			unsure = true
		}
		_, have, ferr := meta.Fetch[*record.Lease](ctx, h.keeper.meta, guard.Target())
		switch {
		case ferr != nil:
			return unknown(err)
		case have == guard.Version: // the whole transaction succeeded
			h.renewed(next, have, start)
			return nil
		case have != h.version:
			// Taken over. Our transaction may have succeeded before that; only its other records can tell.
			if isRefusal && !unsure {
				h.lost = true
				return fenced
			}
			return unknown(err)
		}
	}
	return unknown(err)
}

func (h *Held) renewed(l *record.Lease, v meta.Version, start time.Time) {
	h.lease, h.version, h.until = l, v, start.Add(l.TTL-l.TTL/slack)
}
