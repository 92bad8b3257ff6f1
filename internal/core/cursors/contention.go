package cursors

import (
	"context"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Locker is a metadata store that can make the other writers of a record wait.
type Locker interface {
	// LockRecords waits for the locks of those records that exist. The caller makes its store calls with the returned
	// context, and then calls unlock. The first write also releases the locks, and the store may do so at any time, so
	// writes still need their conditions.
	LockRecords(ctx context.Context, keys []meta.Key) (_ context.Context, unlock func(), _ error)
}

// The first conflicts are retried at once. The failed update has returned the current record, so the next attempt is
// cheap, and often finds that nothing is left to write.
const (
	retriesBeforeLock    = 1
	retriesBeforeBackoff = 3
)

// contendedUpdates is how many further updates of a record lock it at once, after one has needed the lock. An update that
// conflicts also waits for the row, so it takes about as long as one that succeeds.
const contendedUpdates = 16

// Contender retries one conditional update that conflicts with those of other processes. With a Locker, it waits for its turn
// and plans under the record's lock, so that even the slowest process succeeds. Otherwise it backs off.
type Contender struct {
	store     *Store
	op        string
	segment   queue.SegmentID
	conflicts int
	unlock    func()
}

// NewContender returns a Contender, which makes no store call before a conflict. The caller must defer Reset.
func (s *Store) NewContender(op string, segment queue.SegmentID) Contender {
	return Contender{store: s, op: op, segment: segment}
}

// AwaitTurn follows a conflict of a write to the given records. It returns the context for the next attempt, and whether it
// has waited, in which case all that was read before is probably stale.
//
// Errors: Throttled after MaxAttempts conflicts; Canceled; the store's.
func (c *Contender) AwaitTurn(ctx context.Context, keys ...meta.Key) (_ context.Context, waited bool, err error) {
	c.release()
	c.conflicts++
	switch {
	case c.Exhausted():
		return nil, false, &queue.Error{Op: c.op, Subject: string(c.segment), Kind: queue.KindThrottled, Message: "too many consumers at once"}
	case c.store.Locker != nil && c.conflicts > retriesBeforeLock:
		c.store.contended.Add(keys[0], contendedUpdates)
		ctx, c.unlock, err = c.store.Locker.LockRecords(ctx, keys)
		return ctx, true, err
	case c.conflicts <= retriesBeforeBackoff:
		return ctx, false, nil
	case backoff.Cursor.Wait(ctx, c.conflicts-retriesBeforeBackoff, nil) != nil:
		return nil, false, meta.Canceled(ctx, c.op)
	}
	return ctx, true, nil
}

// AwaitRecord is AwaitTurn for an update that is planned from the cursor record at keys[0]. It takes the latest known state
// of that record, and returns the state to plan from.
func (c *Contender) AwaitRecord(ctx context.Context, known *record.Cursor, keys ...meta.Key) (context.Context, *record.Cursor, error) {
	ctx, waited, err := c.AwaitTurn(ctx, keys...)
	if err != nil || !waited {
		return ctx, known, err
	}
	return c.reread(ctx, keys[0], known)
}

func (c *Contender) reread(ctx context.Context, key meta.Key, known *record.Cursor) (context.Context, *record.Cursor, error) {
	cur, err := c.store.Read(ctx, key)
	if err != nil {
		return nil, known, err
	}
	return ctx, cur, nil
}

// ExpectsConflict reports whether the caller should call LockRecord and plan again, instead of writing its update of cur.
func (c *Contender) ExpectsConflict(cur *record.Cursor) bool {
	if c.store.Locker == nil || cur == nil || c.unlock != nil {
		return false
	}
	left, _ := c.store.contended.Get(cur.Key())
	return left > 0
}

// LockRecord is AwaitRecord for a conflict that is only expected.
func (c *Contender) LockRecord(ctx context.Context, known *record.Cursor) (_ context.Context, _ *record.Cursor, err error) {
	key := known.Key()
	left, _ := c.store.contended.Get(key)
	c.store.contended.Add(key, left-1)
	if ctx, c.unlock, err = c.store.Locker.LockRecords(ctx, []meta.Key{key}); err != nil {
		return nil, known, err
	}
	return c.reread(ctx, key, known)
}

// Exhausted reports whether the update has used up its attempts.
func (c *Contender) Exhausted() bool { return c.conflicts >= MaxAttempts }

// Reset releases any locks, and prepares the Contender for another update.
func (c *Contender) Reset() {
	c.release()
	c.conflicts = 0
}

func (c *Contender) release() {
	if c.unlock != nil {
		c.unlock()
		c.unlock = nil
	}
}
