package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// hangingOperation is an operation of a store that never responds.
func hangingOperation(ctx context.Context, bytes int64) (err error) {
	ctx, end := queue.StoreOperation(ctx, bytes)
	defer end(&err)
	<-ctx.Done()
	return &queue.Error{Kind: queue.KindCanceled, Err: ctx.Err()}
}

// An operation times out after its limit, and later operations of the same request fail immediately. The error's kind
// shows whether the store or the caller ended it.
func TestStoreOperation(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		took := func(ctx context.Context, bytes int64, want time.Duration, kind queue.Kind) {
			t.Helper()
			began := time.Now()
			err := hangingOperation(ctx, bytes)
			if got := time.Since(began); got != want || !queue.Is(err, kind) {
				t.Errorf("after %v: %v; want %v after %v", got, err, kind, want)
			}
		}
		call := queue.StoreCall(t.Context())
		short, cancel := context.WithTimeout(call, time.Second)
		defer cancel()
		took(short, 0, time.Second, queue.KindCanceled) // ended by the caller, which says nothing about the store
		took(call, 3<<20, queue.StoreTimeout+3*time.Second, queue.KindUnavailable)
		took(context.WithoutCancel(short), 0, 0, queue.KindUnavailable)
		took(queue.StoreCall(t.Context()), 0, queue.StoreTimeout, queue.KindUnavailable)
		for range 2 { // background work has no StoreCall, so each operation gets the full timeout
			took(t.Context(), 0, queue.StoreTimeout, queue.KindUnavailable)
		}
	})
}
