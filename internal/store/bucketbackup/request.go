package bucketbackup

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// readTimeout ends a read that never returns. It is long because the files that are fetched at once share the bandwidth.
	readTimeout = 10 * time.Minute
	// requestTimeout ends a write to the bucket that never returns, and listTimeout a listing of all files with its deletions.
	requestTimeout = time.Minute
	listTimeout    = 30 * time.Minute
	// The pause after a failure doubles from firstPause to maxPause.
	firstPause = 250 * time.Millisecond
	maxPause   = 10 * time.Second
)

// getFile retries for a while, because a restore reads thousands of files, and one failure would discard its progress.
func getFile(ctx context.Context, bucket Bucket, name string) ([]byte, error) {
	for pause := firstPause; ; pause *= 2 {
		attempt, cancel := context.WithTimeout(ctx, readTimeout)
		file, err := bucket.Get(attempt, name)
		transient := queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindThrottled) || err != nil && attempt.Err() != nil
		cancel()
		if !transient || pause > maxPause || backoff.Sleep(ctx, pause) != nil {
			return file, err
		}
	}
}

// retry repeats a request to the bucket until it succeeds or ctx ends.
func (s *Shipper) retry(ctx context.Context, request func(context.Context) error) error {
	for pause := firstPause; ; pause = min(2*pause, maxPause) {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		err := request(attempt)
		cancel()
		if err == nil || ctx.Err() != nil {
			return context.Cause(ctx)
		}
		s.fail(err)
		if backoff.Sleep(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

func (s *Shipper) put(ctx context.Context, name string, data []byte) error {
	return s.retry(ctx, func(ctx context.Context) error { return s.Bucket.Put(ctx, name, data) })
}
