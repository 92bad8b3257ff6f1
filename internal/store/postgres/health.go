package postgres

import (
	"context"
	"time"
)

// health is the state of the database between two changes of its availability.
type health struct {
	// err is why the database is unavailable, or nil.
	err error
	// lasts ends when the database becomes unavailable, which interrupts the calls in progress.
	lasts context.Context //nolint:containedctx // a signal with a cause, not the context of a call
	end   context.CancelCauseFunc
}

func healthy() *health {
	h := new(health)
	h.lasts, h.end = context.WithCancelCause(context.Background())
	return h
}

// Ready returns an Unavailable error while calls are known to fail. It makes no call to the database.
//
// Read and Write then fail immediately, except while the tables cannot be written: reads may still work, and a write can
// outlast a lock. A busy pool and a full disk do not count, because the process can still serve some requests, and so
// would any other.
func (db *DB) Ready() error {
	err := db.outage(db.health.Load())
	if unwritable := db.unwritable.Load(); err == nil && unwritable != nil {
		err = *unwritable
	}
	if err != nil {
		return unavailable("reach the database", err)
	}
	return nil
}

// outage returns why calls must fail immediately, or nil.
func (db *DB) outage(state *health) error {
	if state.err != nil {
		return state.err
	}
	return db.clock.check()
}

// Reconnected returns a channel, for one receiver, that has a value when the database is back after a lost connection. It
// may be another server then.
func (db *DB) Reconnected() <-chan struct{} { return db.reconnected }

// setHealth records the result of a check. Only the monitor calls it.
func (db *DB) setHealth(err error) {
	switch was := db.health.Load(); {
	case err != nil:
		db.health.Store(&health{err: err, lasts: was.lasts, end: was.end})
		was.end(err)
	case was.err != nil:
		db.health.Store(healthy())
	}
}

func pause(ctx context.Context, d time.Duration, interrupt <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-interrupt:
	case <-ctx.Done():
	}
}
