package bucketbackup

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/blob"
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
	Records Records
	Objects blob.Store
	Tracker *Tracker
	// Dir is the data folder, in which the Shipper keeps the files StateName and JournalName.
	Dir string
	// Fingerprint is the result of Fingerprint before the folder was opened. Without it, the Shipper begins with a snapshot.
	Fingerprint string
	// History is how far back a time can be restored. The default is DefaultHistory.
	History time.Duration
	// TakeOver makes the folder the newest state of the backup, whatever other folders have shipped before the start. That is
	// then deleted when it leaves the history.
	TakeOver bool
	IDs      *queue.IDs
	Logger   *slog.Logger
}

// Status describes a Shipper at one moment.
type Status struct {
	// Lag is the age of the oldest change that could not be restored, or 0. A new Shipper lags until its first restore point is stored.
	Lag time.Duration
	// LastShipped is the time of the Shipper's newest restore point, or 0.
	LastShipped queue.Millis
	// Err is the latest failure since that restore point. It is ErrForeignBackup or ErrDrill if the Shipper refuses to use the bucket.
	Err error
	// These are the failures of the latest attempts to take a snapshot, to list the backup and to delete old files.
	SnapshotErr, CheckErr, CleanupErr error
	// Rivals counts the branches of the backup that other folders have written.
	Rivals int
	// DamagedObjects counts the objects that the backup lacks because they cannot be read in the folder.
	DamagedObjects int
}

// Shipper keeps a backup up to date. It is safe for concurrent use.
type Shipper struct {
	Options
	clock     queue.Clock
	inventory *inventory
	// pinned is state.Pinned.
	pinned atomic.Pointer[position]
	// auditPending is set from a time in which deletions were not tracked until an audit has succeeded.
	auditPending atomic.Bool
	stopping     chan struct{} // closed by Close
	cancel       context.CancelFunc
	done         chan struct{}

	// These belong to the goroutine that writes the log, until done is closed.
	state        state
	stateUnsaved bool
	schedule     schedule
	// finalSnapshot is that of the last restore point, if the Shipper has stopped with everything shipped.
	finalSnapshot uint64

	mu     sync.Mutex // guards status
	status Status
}

// Start ships in the background until Close. It does not wait for the bucket.
func Start(o Options) (*Shipper, error) {
	o.History = cmp.Or(o.History, DefaultHistory)
	s := &Shipper{Options: o, clock: o.Tracker.clock, stopping: make(chan struct{}), done: make(chan struct{})}
	var err error
	if s.state, err = loadState(o.Dir); err != nil {
		return nil, err
	}
	var pending cut
	s.inventory, pending = loadInventory(o.Dir)
	s.schedule = s.inventory.index.schedule
	if c := s.state.Checkpoint; c.Fingerprint != "" && c.Fingerprint == o.Fingerprint && c.JournalBytes == s.inventory.journal.size &&
		c.Snapshot <= s.state.Position.Number {
		s.Tracker.addEarlier(pending)
		s.auditPending.Store(c.Audit)
	} else {
		s.state.Checkpoint = checkpoint{}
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
// closed. It fails unless all changes can be restored, apart from Status.DamagedObjects.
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

// SaveCheckpoint lets the next Shipper of the folder continue the log without a snapshot. Call it after Close, and after the stores
// have been closed without an error. It does nothing unless Close has shipped everything.
func (s *Shipper) SaveCheckpoint() error {
	pending, complete := s.Tracker.take()
	if s.finalSnapshot == 0 || !complete || len(pending.deleted) > 0 {
		return nil
	}
	v := s.inventory
	if len(v.unreadable) > 0 {
		v.index.schedule.changedAt = 1 // an early snapshot shows whether they have been repaired
	}
	// Shipping the deferred changes instead would make a folder outdated that was restored from the idle server.
	entries := pending.appendRecords(v.index.encode())
	maps.Copy(pending.created, v.postponed)
	for _, key := range slices.AppendSeq(v.retryable(), maps.Keys(pending.created)) {
		entries = appendEntry(entries, pendingObject, key)
	}
	if err := v.journal.rewrite(entries); err != nil {
		return err
	}
	s.state.Checkpoint = checkpoint{Snapshot: s.finalSnapshot, JournalBytes: v.journal.size, Audit: s.auditPending.Load(), Fingerprint: Fingerprint(s.Dir)}
	s.state.Commit = min(s.state.Commit, s.Records.LastCommit()) // keys may have been repaired since the last cut
	return s.state.save(s.Dir)
}

// Status returns the current state.
func (s *Shipper) Status() (status Status) {
	s.update(func(current *Status) { status = *current })
	s.inventory.locked(func() { status.DamagedObjects = len(s.inventory.unreadable) })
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
			if errors.Is(err, ErrForeignBackup) || errors.Is(err, ErrDrill) || errors.Is(err, ErrFolderUnreadable) ||
				backoff.Sleep(ctx, firstPause) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

func formatTime(t queue.Millis) string { return t.Time().UTC().Format("2006-01-02T15:04:05.000Z07:00") }
