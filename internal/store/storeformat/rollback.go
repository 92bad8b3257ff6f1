package storeformat

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// RollbackWindow is how long a stack runs a new version before its table is stamped. The new compactor may run while CloudFormation
	// is still deploying, and a failure hours later puts the previous functions back.
	RollbackWindow = 24 * time.Hour
	// maxRunGap allows for three missed runs of the compactor. After a longer gap the stack may have been rolled back and deployed again.
	maxRunGap = 22 * time.Minute
)

// StampAfterRollbackWindow stamps the store once it has been called regularly for RollbackWindow, and reports whether it did. The compactor
// function calls it in each run. On a stamped store it makes one read.
//
// The time is counted in a lease record, which every earlier version can decode and none uses. Its Value is the time of the last call, and
// its TTL is the time counted so far.
//
// Errors are those of Check, of RequireSupport and of the store.
func StampAfterRollbackWindow(ctx context.Context, s meta.Store, ids *queue.IDs, now time.Time) (stamped bool, _ error) {
	if needed, err := NeedsStamp(ctx, s); err != nil || !needed {
		return false, err
	}
	name := fmt.Sprintf("format/%d", Writes)
	counted, err := meta.UpdateWith(ctx, s, ids, record.LeaseKey(name), func(old *record.Lease) (*record.Lease, []meta.Op, error) {
		next := &record.Lease{Name: name, Free: true, Value: uint64(queue.MillisOf(now))}
		if old == nil {
			return next, nil, nil
		}
		if gap := now.Sub(queue.Millis(old.Value).Time()); gap.Abs() <= maxRunGap {
			next.TTL = max(old.TTL+gap, 0)
		}
		return next, nil, nil
	})
	if err != nil || counted.TTL < RollbackWindow {
		return false, err
	}
	if err := RequireSupport(ctx, s, now); err != nil {
		return false, err
	}
	_, err = Stamp(ctx, s, ids, meta.Delete{Key: record.LeaseKey(name), Kind: meta.KindLease})
	return err == nil, err
}
