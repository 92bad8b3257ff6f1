package bucketbackup

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestRestoreRetriesReads(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bucket := newBucket(t)
		s := startServer(t, t.TempDir(), bucket)
		s.set("a", "1")
		must(0, s.stop(time.Minute))
		failReadsFor := func(d time.Duration, fault func(context.Context) error) {
			until := time.Now().Add(d)
			bucket.setFault(func(ctx context.Context, request, _ string) error {
				if request == "get" && time.Now().Before(until) {
					return fault(ctx)
				}
				return nil
			})
		}
		failReadsFor(10*time.Second, func(context.Context) error { return errOutage })
		wantRestored(t, bucket, 0, "map[a:1]")
		failReadsFor(time.Second, func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		wantRestored(t, bucket, 0, "map[a:1]")
		failReadsFor(time.Minute, func(context.Context) error { return errOutage })
		if _, _, err := restore(t, bucket, Selection{}); !errors.Is(err, errOutage) {
			t.Errorf("got %v during a long outage", err)
		}
	})
}
