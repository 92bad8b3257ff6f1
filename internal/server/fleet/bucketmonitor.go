package fleet

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/promexport"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// bucketInterval is the time between two checks of a bucket that works, and bucketRetryInterval of one that does not.
	// Each check is a request, which S3 charges for.
	bucketInterval      = 15 * time.Second
	bucketRetryInterval = 2 * time.Second
	// bucketFailures is the number of consecutive failed checks that ends readiness.
	bucketFailures = 3
)

// bucketMonitor notices when a server can no longer use its bucket, for example because the credentials have been revoked.
// It fails no calls, because small batches need only the database.
type bucketMonitor struct {
	// err is why the bucket cannot be used, or nil.
	err   atomic.Pointer[error]
	close func()
}

// startBucketMonitor calls check at intervals. The caller has just verified the bucket.
func startBucketMonitor(ctx context.Context, check func(context.Context) error, logger *slog.Logger) *bucketMonitor {
	m := new(bucketMonitor)
	m.close = tasks.Start(ctx, func(ctx context.Context) { m.run(ctx, check, logger) })
	return m
}

func (m *bucketMonitor) run(ctx context.Context, check func(context.Context) error, logger *slog.Logger) {
	for failures, interval := 0, bucketInterval; backoff.Sleep(ctx, interval) == nil; {
		switch err := check(ctx); {
		case ctx.Err() != nil:
			return
		case err == nil || queue.Is(err, queue.KindThrottled): // a busy bucket must not take all servers out
			failures, interval = 0, bucketInterval
			if m.err.Swap(nil) != nil {
				logger.Info("the bucket is available again")
			}
		default:
			failures, interval = failures+1, bucketRetryInterval
			if failures >= bucketFailures && m.err.Swap(&err) == nil {
				logger.Warn("the bucket is unavailable, so the server is not ready", "error", err)
			}
		}
	}
}

// ready returns an error while the bucket is known not to work. It makes no request.
func (m *bucketMonitor) ready() error {
	if err := m.err.Load(); err != nil {
		return *err
	}
	return nil
}

// withBucket adds the bucket's metric to those of the database.
type withBucket struct {
	*monitor
	bucket *bucketMonitor
}

// Collect implements prometheus.Collector.
func (c withBucket) Collect(out chan<- prometheus.Metric) {
	c.monitor.Collect(out)
	w := promexport.Writer{Out: out}
	w.Gauge("spillway_bucket_up", "1 unless this process knows that it cannot use the bucket.", promexport.OneIf(c.bucket.ready() == nil))
}
