// Package stall times out an operation when it stops making progress, however long it has been running.
//
// The caller derives a context with Watch, and the code that moves the bytes reports to that context, as Do does for HTTP. For an
// operation that reports nothing, the limit is an ordinary timeout.
package stall

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// ErrTimeout is wrapped by the error of an operation that has stalled.
var ErrTimeout = errors.New("timed out without making progress")

type watchdogKey struct{}

type watchdog struct {
	limit time.Duration
	timer *time.Timer
	// parent watches the enclosing operation, if there is one.
	parent *watchdog
}

// Watch returns a context that is canceled once limit has passed without progress. Call end with the operation's error, which it
// replaces with one of KindUnavailable after a timeout. Progress also counts for the enclosing calls of Watch.
func Watch(ctx context.Context, limit time.Duration) (_ context.Context, end func(*error)) {
	ctx, cancel := context.WithCancelCause(ctx)
	w := &watchdog{limit: limit, timer: time.AfterFunc(limit, func() { cancel(ErrTimeout) })}
	w.parent, _ = ctx.Value(watchdogKey{}).(*watchdog)
	return context.WithValue(ctx, watchdogKey{}, w), func(err *error) {
		w.timer.Stop()
		cancel(nil)
		if *err != nil && errors.Is(context.Cause(ctx), ErrTimeout) {
			*err = &queue.Error{Op: "wait for the store", Kind: queue.KindUnavailable, Err: ErrTimeout}
		}
	}
}

// Reader returns a reader that reports the bytes of r to ctx as progress.
func Reader(ctx context.Context, r io.Reader) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if n > 0 {
			reportProgress(ctx, 0)
		}
		return n, err
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// reportProgress restarts the timeouts of ctx, and extends them by grace until the next report.
func reportProgress(ctx context.Context, grace time.Duration) {
	for w, _ := ctx.Value(watchdogKey{}).(*watchdog); w != nil; w = w.parent {
		w.timer.Reset(w.limit + grace)
	}
}
