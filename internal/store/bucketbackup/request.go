package bucketbackup

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/stall"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// These limit the time without progress (package stall). A Bucket that reports none must finish within them: requestTimeout
	// for a write or a short listing, listTimeout for a listing of all files or a deletion, and readTimeout for a read,
	// which shares the link with others.
	requestTimeout = time.Minute
	listTimeout    = 30 * time.Minute
	readTimeout    = 10 * time.Minute
	// The pause after a failure doubles from firstPause to maxPause.
	firstPause = 250 * time.Millisecond
	maxPause   = 10 * time.Second
	// maxReadAttempts lets the read of a file outlast an outage of about 15 seconds.
	maxReadAttempts = 7
)

// getFile retries for a while, because a restore reads thousands of files, and one failure would discard its progress.
func getFile(ctx context.Context, bucket Bucket, name string) (file []byte, err error) {
	retry := backoff.Retry{Limit: maxReadAttempts, Delay: queue.Backoff{First: firstPause, Last: maxPause}}
	for range retry.Attempts(ctx) {
		attempt, end := stall.Watch(ctx, readTimeout)
		file, err = bucket.Get(attempt, name)
		end(&err)
		if !queue.Is(err, queue.KindUnavailable) && !queue.Is(err, queue.KindThrottled) {
			break
		}
	}
	return file, err
}

// retry repeats a request to the bucket until it succeeds or ctx ends.
func (s *Shipper) retry(ctx context.Context, request func(context.Context) error) error {
	retry := backoff.Retry{Delay: queue.Backoff{First: firstPause, Last: maxPause}}
	for range retry.Attempts(ctx) {
		err := request(ctx)
		if err == nil || ctx.Err() != nil {
			break
		}
		s.fail(err)
	}
	return context.Cause(ctx)
}

func (s *Shipper) put(ctx context.Context, name string, data []byte) error {
	return s.retry(ctx, func(ctx context.Context) (err error) {
		ctx, end := stall.Watch(ctx, requestTimeout)
		defer end(&err)
		return s.Bucket.Put(ctx, name, data)
	})
}

func listFiles(ctx context.Context, bucket Bucket, prefix string) (_ []string, err error) {
	limit := requestTimeout
	if prefix == dataPrefix {
		limit = listTimeout
	}
	ctx, end := stall.Watch(ctx, limit)
	defer end(&err)
	return bucket.List(ctx, prefix)
}

func deleteFiles(ctx context.Context, bucket Bucket, names []string) (err error) {
	ctx, end := stall.Watch(ctx, listTimeout)
	defer end(&err)
	return bucket.Delete(ctx, names...)
}
