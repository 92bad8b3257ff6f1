package local

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The default and the minimum of ContinuousBackup.History.
const (
	DefaultBackupHistory = bucketbackup.DefaultHistory
	MinBackupHistory     = time.Hour
)

const (
	// bucketCheckTimeout is how long the start of an existing folder waits for the bucket to respond.
	bucketCheckTimeout = 3 * time.Second
	// maxBucketWait limits each attempt of an empty folder, and the pause after it.
	maxBucketWait = 10 * time.Second
	// minShippingTime is left for the last changes even if slow requests have used up the time of a shutdown. It covers
	// the cut in progress and the last one, each with a request for objects and one for records.
	minShippingTime = 4500 * time.Millisecond
)

// ContinuousBackup makes a server ship the changes of its data folder to a bucket about once a second. The zero value turns
// that off.
type ContinuousBackup struct {
	// History is how far back a time can be restored. It is at least MinBackupHistory, and 0 means DefaultBackupHistory.
	History time.Duration
	// TakeOver lets the server use a bucket that has the backup of another folder, or newer changes. Those are deleted when
	// they leave the history.
	TakeOver bool
	// Bucket is required with the other fields.
	Bucket BackupBucket
}

func (b ContinuousBackup) validate(testMode bool) error {
	switch {
	case b.Bucket == nil && (b.History != 0 || b.TakeOver):
		return queue.Invalid("backup-to", nil, "is required with the other settings of a continuous backup")
	case b.Bucket != nil && testMode:
		return queue.Invalid("backup-to", nil, "needs a data folder, and test mode keeps all data in memory")
	case b.History != 0 && b.History < MinBackupHistory:
		return queue.Invalid("backup-history", nil, "must be at least %s, not %s", MinBackupHistory, b.History)
	}
	return nil
}

// CheckBucket makes the check of a start, and changes nothing. Its error is Exists if the bucket has the backup of another
// folder than dir, or changes that dir lacks, which prevents a start. Any other error means that the bucket could not be read,
// which only delays the start of an empty folder.
func (b ContinuousBackup) CheckBucket(ctx context.Context, dir string) error {
	if err := b.checkBucket(ctx, dir, 0); !errors.Is(err, bucketbackup.ErrDrill) {
		return err
	}
	return nil
}

func (b ContinuousBackup) checkBucket(ctx context.Context, dir string, timeout time.Duration) error {
	var message string
	switch err := bucketbackup.CheckBucket(ctx, b.Bucket, dir, timeout); {
	case errors.Is(err, bucketbackup.ErrForeignBackup):
		message = "the bucket has the backup of another data folder"
	case errors.Is(err, bucketbackup.ErrOutdated):
		message = err.Error() + ". If the server that shipped them still runs, stop it first"
	default:
		return err
	}
	if b.TakeOver {
		return nil
	}
	return &queue.Error{Op: "back up", Subject: dir, Kind: queue.KindExists, Message: message + ". " + foreignBackupAction}
}

const foreignBackupAction = "To continue with its data, run \"spillway restore\" with the URL of --backup-to and an empty folder as --data. " +
	"To keep that backup and start a separate one, use another prefix in --backup-to. " +
	"To give it up, start once with --backup-take-over, which deletes it when it is older than --backup-history."

// shipping is the continuous backup of one server. It is nil if there is none.
type shipping struct {
	ContinuousBackup
	logger  *slog.Logger
	tracker *bucketbackup.Tracker
	// fingerprint is that of the folder before it was opened.
	fingerprint string
	// checkErr is the reason why the bucket could not be read at the start.
	checkErr error
	// shipper is nil until the server has started, because a start that fails must leave nothing in the bucket.
	shipper atomic.Pointer[bucketbackup.Shipper]
}

// prepareShipping must be called before the folder is created, so that a refused start leaves it empty for a restore.
func prepareShipping(ctx context.Context, o *Options) (*shipping, error) {
	if o.Backup.Bucket == nil {
		return nil, nil
	}
	s := &shipping{ContinuousBackup: o.Backup, logger: cmp.Or(o.Logger, slog.New(slog.DiscardHandler)), tracker: bucketbackup.NewTracker(time.Now)}
	s.tracker.Deferrable = new(bucketbackup.Bookkeeping).Matches
	if _, err := os.Stat(layoutOf(o.Dir).meta); errors.Is(err, fs.ErrNotExist) {
		if err := s.awaitBucket(ctx, o.Dir); err != nil {
			return nil, err
		}
	} else {
		s.checkErr = s.checkBucket(ctx, o.Dir, bucketCheckTimeout)
	}
	switch {
	case queue.Is(s.checkErr, queue.KindExists):
		return nil, s.checkErr
	case errors.Is(s.checkErr, bucketbackup.ErrDrill):
		s.logger.Warn("the server starts without a backup", "reason", s.checkErr)
	case s.checkErr != nil:
		s.logger.Warn("the bucket of the backup cannot be read; the server starts without a backup and keeps trying", "error", s.checkErr)
	}
	s.fingerprint = bucketbackup.Fingerprint(o.Dir)
	if s.TakeOver {
		s.logger.Warn("remove backup-take-over after this start; with it, a start on an empty folder replaces the backup instead of failing")
	}
	return s, nil
}

// awaitBucket is the check for an empty folder. That has nothing to serve, and its disk may have replaced one with a backup.
func (s *shipping) awaitBucket(ctx context.Context, dir string) (err error) {
	retry := backoff.Retry{Delay: queue.Backoff{First: time.Second, Last: maxBucketWait}}
	for range retry.Attempts(ctx) {
		err = s.checkBucket(ctx, dir, maxBucketWait)
		if err == nil || queue.Is(err, queue.KindExists) {
			return err
		}
		if ctx.Err() == nil {
			s.logger.Warn("the data folder is empty, so the server waits until it can see whether the bucket has a backup", "error", err)
		}
	}
	return &queue.Error{Op: "wait for the bucket of the backup", Kind: queue.KindCanceled, Message: err.Error(), Err: context.Cause(ctx)}
}

func (s *shipping) start(opened *stores) error {
	if s == nil {
		return nil
	}
	if errors.Is(s.checkErr, bucketbackup.ErrDrill) {
		s.tracker.Interrupted() // it then keeps no changes
		return nil
	}
	if len(opened.meta.RecoveryReport().Discarded) > 0 {
		s.fingerprint = "" // the folder is no longer where the log ends
	}
	shipper, err := bucketbackup.Start(bucketbackup.Options{
		Bucket: s.Bucket, Records: opened.meta, Objects: opened.files, Tracker: s.tracker, Dir: opened.paths.dir,
		Fingerprint: s.fingerprint, History: s.History, TakeOver: s.TakeOver, IDs: queue.NewIDs(nil), Logger: s.logger,
	})
	s.shipper.Store(shipper)
	return err
}

// close ships the last changes, until ctx has ended and minShippingTime has passed.
func (s *shipping) close(ctx context.Context) error {
	if s == nil || s.shipper.Load() == nil {
		return nil
	}
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	earliest := time.Now().Add(minShippingTime)
	defer context.AfterFunc(ctx, func() { time.AfterFunc(time.Until(earliest), cancel) })()
	err := s.shipper.Load().Close(extended)
	if err == nil && s.status().Rivals > 0 {
		return &queue.Error{
			Op: "stop", Kind: queue.KindConflict,
			Message: "the backup has all changes, but another data folder has continued it without some of them; " +
				"keep this folder, and start the one whose data continues once with --backup-take-over",
		}
	}
	if err == nil && s.status().DamagedObjects > 0 {
		return &queue.Error{
			Op: "stop", Kind: queue.KindCorrupt,
			Message: "the backup has all changes, but lacks objects that cannot be read in the data folder; keep the folder, and run spillway fsck --bodies",
		}
	}
	if err == nil {
		s.logger.Info("the backup has all changes")
		return nil
	}
	if errors.Is(err, bucketbackup.ErrDrill) {
		return nil
	}
	// The cause becomes text, or callers would take the bucket's timeouts and connection errors for those of a server.
	const advice = "; they are safe in the data folder, so keep it: the next start ships them"
	s.logger.Error("the backup lacks the last changes"+advice, "error", err)
	return &queue.Error{Op: "stop", Kind: queue.KindUnavailable, Message: err.Error() + advice}
}

// saveCheckpoint must be called only after the stores were closed.
func (s *shipping) saveCheckpoint() {
	if s == nil || s.shipper.Load() == nil {
		return
	}
	if err := s.shipper.Load().SaveCheckpoint(); err != nil {
		s.logger.Warn("the next start uploads the records again, because the state of the backup could not be saved", "error", err)
	}
}
