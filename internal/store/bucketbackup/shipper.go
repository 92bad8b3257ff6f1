package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// DefaultHistory is the default of Options.History.
const DefaultHistory = 72 * time.Hour

const (
	// maxRestartPause replaces maxPause between generations, because each one uploads a snapshot.
	maxRestartPause = 10 * time.Minute
)

// Options configure a Shipper. Those without a default are required.
type Options struct {
	Bucket Bucket
	// Records must have Tracker as its Feed, and all writes to Objects must go through Tracker.Objects.
	Records *boltmeta.Store
	Objects blob.Store
	Tracker *Tracker
	// Dir is the data folder, in which the Shipper keeps the file StateName.
	Dir string
	// History is how far back a time can be restored. The default is DefaultHistory.
	History time.Duration
	// TakeOver adopts the generations that are in the bucket at the start, although another folder has written them. They are
	// then deleted when they leave the history.
	TakeOver bool
	IDs      *queue.IDs
	Logger   *slog.Logger
}

// Status describes a Shipper at one moment.
type Status struct {
	// Lag is the age of the oldest change that could not be restored, or 0. A new Shipper lags until its first snapshot is stored.
	Lag time.Duration
	// LastShipped is the time of the Shipper's newest restore point, or 0.
	LastShipped queue.Millis
	// Err is the latest failure since that restore point. It wraps ErrForeignBackup if the Shipper refuses to use the bucket.
	Err error
	// CleanupErr is the failure of the latest attempt to delete old files.
	CleanupErr error
	// Rivals counts the generations in the bucket that another server has written.
	Rivals int
	// DamagedObjects counts the objects that the backup lacks because they are damaged in the folder.
	DamagedObjects int
}

// Shipper keeps a backup up to date. It is safe for concurrent use.
type Shipper struct {
	Options
	clock    queue.Clock
	owned    ownership
	stopping chan struct{} // closed by Close
	cancel   context.CancelFunc
	done     chan struct{}

	mu     sync.Mutex // guards status
	status Status
}

// Start ships in the background until Close. It does not wait for the bucket.
func Start(o Options) (*Shipper, error) {
	o.History = cmp.Or(o.History, DefaultHistory)
	s := &Shipper{Options: o, clock: o.Tracker.clock, stopping: make(chan struct{}), done: make(chan struct{})}
	if err := s.owned.load(o.Dir); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.cancel = cancel
	go func() {
		defer close(s.done)
		s.run(ctx)
	}()
	return s, nil
}

// Close ships the remaining changes, for as long as ctx allows. Call it once, after the last write and before the stores are
// closed. It fails unless everything can be restored.
func (s *Shipper) Close(ctx context.Context) error {
	close(s.stopping)
	defer s.cancel()
	defer context.AfterFunc(ctx, s.cancel)()
	<-s.done
	if s.Tracker.unshippedSince() == 0 {
		return nil
	}
	return &queue.Error{
		Op: "ship the last changes", Kind: queue.KindUnavailable, Err: cmp.Or(s.Status().Err, ctx.Err()),
		Message: "the backup lacks the changes since " + formatTime(s.Tracker.unshippedSince()),
	}
}

// Status returns the current state.
func (s *Shipper) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := s.status
	if since := s.Tracker.unshippedSince(); since != 0 {
		status.Lag = max(s.clock.Millis().Sub(since), time.Millisecond)
	}
	return status
}

func (s *Shipper) update(change func(*Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.status)
}

// fail records a failure, and logs the first one after a restore point.
func (s *Shipper) fail(err error) {
	s.update(func(status *Status) {
		if status.Err == nil {
			s.Logger.Warn("the backup to the bucket is failing, and will catch up when the cause is gone", "error", err)
		}
		status.Err = err
	})
}

// run ships one generation after another.
func (s *Shipper) run(ctx context.Context) {
	for pause := firstPause; ; pause = min(2*pause, maxRestartPause) {
		before := s.Status().LastShipped
		err := s.shipGeneration(ctx)
		if err == nil || ctx.Err() != nil {
			return
		}
		s.Tracker.Interrupted()
		s.fail(err)
		if s.Status().LastShipped != before {
			pause = firstPause
		}
		select {
		case <-time.After(pause):
		case <-s.stopping: // Close waits, so attempts follow each other quickly
			if errors.Is(err, ErrForeignBackup) || backoff.Sleep(ctx, firstPause) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

func formatTime(t queue.Millis) string { return t.Time().UTC().Format("2006-01-02T15:04:05.000Z07:00") }
