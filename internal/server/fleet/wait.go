package fleet

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// retryInterval is the time between two attempts to use storage that is unavailable.
const retryInterval = 500 * time.Millisecond

// await runs a step of the start, and repeats it for up to o.Wait while the storage is unavailable or throttled.
func await(ctx context.Context, storage Storage, o OpenOptions, step func() error) error {
	deadline := time.Now().Add(o.Wait)
	for first := true; ; first = false {
		err := step()
		if !isTransient(err) || ctx.Err() != nil || !time.Now().Before(deadline) {
			return err
		}
		if first {
			o.Logger.Warn("the storage is unavailable; waiting for it", "timeout", o.Wait.String(), "error", err)
		}
		if backoff.Sleep(ctx, retryInterval) != nil {
			return &queue.Error{Op: "open", Subject: storage.String(), Kind: queue.KindCanceled, Err: ctx.Err()}
		}
	}
}

// isTransient excludes denied requests, which the AWS stores report as Unavailable so that a running server's clients retry.
func isTransient(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindUnavailable, queue.KindThrottled, queue.KindOutcomeUnknown:
		return !transient.IsDenied(err)
	default:
		return false
	}
}
