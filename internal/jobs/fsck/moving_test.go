package fsck_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestMoving: while messages are produced, consumed and compacted, and topics come and go, nothing is wrong.
func TestMoving(t *testing.T) {
	r := newRig(t, "memory")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	var workers sync.WaitGroup
	defer workers.Wait()
	forEver := func(work func() error) {
		workers.Go(func() {
			for ctx.Err() == nil {
				if err := work(); err != nil && ctx.Err() == nil && !queue.Is(err, queue.KindConflict) {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 2 {
		forEver(func() error {
			_, err := r.sys.Produce.Produce(ctx, produce.Request{Topic: "orders", Messages: []produce.Message{{Body: make([]byte, 5000)}}})
			return err
		})
	}
	forEver(func() error {
		_, err := r.sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: "orders", Subscription: "billing", MaxMessages: 100, MaxBytes: 1 << 20})
		if queue.KindOf(err) == queue.KindThrottled { // too many in flight
			return nil
		}
		return err
	})
	forEver(func() error {
		_, _, err := r.sys.Topics.Create(ctx, "short", topics.Config{})
		return errors.Join(err, r.sys.Topics.Delete(ctx, "short"))
	})
	segment := r.head("orders").Segment
	forEver(func() error {
		r.pass(100 * time.Millisecond)
		_, err := r.meta.Apply(ctx, meta.Put{Record: &record.Work{Due: queue.MillisOf(r.clock()), Segment: segment}, Version: 1})
		if err == nil {
			_, err = r.sys.Compact.Run(ctx)
		}
		return err
	})
	checks, again := 0, 0
	for ctx.Err() == nil {
		found, sum := r.check(fsck.Options{})
		if len(found) > 0 {
			t.Fatalf("check %d: %+v", checks, found[0])
		}
		if checks++; sum.SecondPass {
			again++
		}
	}
	t.Logf("%d checks, %d of them looked twice", checks, again)
}
