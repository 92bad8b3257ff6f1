package trigger

import (
	"context"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// readCoalescer runs one read at a time, and lets it serve all callers that were waiting when it began. Safe for concurrent use.
type readCoalescer struct {
	begun atomic.Uint64

	lock *keylock.Mutex[struct{}] // guards finished and err
	// finished is the number of the last read whose caller did not give up, and err its result.
	finished uint64
	err      error
}

func newReadCoalescer() *readCoalescer { return &readCoalescer{lock: keylock.New[struct{}]()} }

// do returns as soon as satisfied accepts an earlier result, or a read that began after this call has finished. read must store
// its result where all callers find it.
func (c *readCoalescer) do(ctx context.Context, satisfied func() bool, read func(context.Context) error) error {
	before := c.begun.Load()
	if satisfied() {
		return nil
	}
	unlock, err := c.lock.Lock(ctx, struct{}{})
	if err != nil {
		return meta.Canceled(ctx, "dispatch")
	}
	defer unlock()
	switch {
	case satisfied():
		return nil
	case c.finished > before:
		return c.err
	}
	number := c.begun.Add(1)
	readCtx, cancel := context.WithTimeout(ctx, queue.CommitTimeout) // a read that hangs must not block the others for good
	defer cancel()
	err = read(readCtx)
	if ctx.Err() == nil {
		c.finished, c.err = number, err
	}
	return err
}
