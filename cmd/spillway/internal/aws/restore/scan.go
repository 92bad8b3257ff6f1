package restore

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scanRecords calls visit with each record of a table. It skips the damaged ones, which fsck reports.
func (r *Restorer) scanRecords(ctx context.Context, table meta.Scanner, name string, visit func(meta.Record)) error {
	progress := r.newProgressLimiter()
	count := 0
	for scanned, err := range meta.ScanAll(ctx, r.retryThrottled(table)) {
		if err != nil {
			return fmt.Errorf("read table %s: %w", name, err)
		}
		if _, damaged := meta.AsDamaged(scanned.Err); scanned.Err != nil && !damaged {
			return fmt.Errorf("read table %s: %w", name, scanned.Err)
		}
		if scanned.Err == nil {
			visit(scanned.Record)
		}
		count++
		progress.report("read %d records of table %s", count, name)
	}
	return nil
}

// retryingScanner repeats a throttled page. A scan exceeds the capacity of a provisioned table, and would never end if it had to
// start over.
type retryingScanner struct {
	meta.Scanner
	delay queue.Backoff
}

func (r *Restorer) retryThrottled(s meta.Scanner) meta.Scanner {
	return retryingScanner{s, queue.Backoff{First: r.PollInterval / 2, Last: 5 * r.PollInterval}}
}

// Scan implements meta.Scanner.
func (s retryingScanner) Scan(ctx context.Context, after meta.Key, limit int) (found []meta.Scanned, more bool, err error) {
	retry := backoff.Retry{Delay: s.delay}
	for range retry.Attempts(ctx) {
		if found, more, err = s.Scanner.Scan(ctx, after, limit); !queue.Is(err, queue.KindThrottled) {
			return found, more, err
		}
	}
	return nil, false, context.Cause(ctx)
}

// progressLimiter limits the progress lines of a step to one in progressInterval. It is safe for concurrent use.
type progressLimiter struct {
	restorer *Restorer
	mu       sync.Mutex // guards last
	last     time.Time
}

func (r *Restorer) newProgressLimiter() *progressLimiter {
	return &progressLimiter{restorer: r, last: r.Clock()}
}

func (t *progressLimiter) report(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := t.restorer.Clock(); now.Sub(t.last) >= progressInterval {
		t.last = now
		t.restorer.Progress(fmt.Sprintf(format, args...))
	}
}
