package boltmeta

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/driver"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options configures a store. The zero value of each field selects its default.
type Options struct {
	// Clock decides when records have expired. The default is time.Now.
	Clock queue.Clock
	// CacheBytes is the approximate memory limit of the cache of decoded heads and cursors. The default is 64 MiB.
	CacheBytes int
	// MaxQueue is the maximum number of requests that wait for the committer. Further requests fail with KindThrottled.
	// The default is 10,000.
	MaxQueue int
	// LockTimeout is how long Open waits for another process to release the file. The default is 1 s.
	LockTimeout time.Duration
	// SweepEvery is how often expired records are removed. The default is 1 min, and a negative value means never.
	SweepEvery time.Duration
	// ProbeEvery is how often an empty commit tests a disk that has failed, because a server that is not ready gets no
	// requests that would. The default is 1 s, and a negative value means never.
	ProbeEvery time.Duration
	// ReclaimAfter is how long after a deletion the store returns and erases the space. The default is 15 min.
	ReclaimAfter time.Duration
	// Slack is the unused space that is never worth shrinking the file for, unless Disk is short. The default is 8 MiB.
	Slack int64
	// Disk is the file's volume. If it is set, the file has headroom for a full disk, and shrinks at once on a short one.
	Disk *diskspace.Volume
	// Log receives the failures of background work. The default discards them.
	Log *slog.Logger
	// WALAfter is the number of commits between two sweeps at which the store starts to use the WAL. The default is 64.
	WALAfter int
	// ReadOnly opens an existing file without changing it. All writes fail.
	ReadOnly bool
	// RepairKeys makes Open search the whole file for damaged keys and repair them, instead of waiting until a call finds
	// one. ReadOnly overrides it.
	RepairKeys bool
	// Feed, unless nil, receives every change after Open.
	Feed Feed
}

func (o Options) withDefaults() Options {
	if o.Clock == nil {
		o.Clock = time.Now
	}
	if o.CacheBytes == 0 {
		o.CacheBytes = 64 << 20
	}
	if o.MaxQueue == 0 {
		o.MaxQueue = 10_000
	}
	if o.LockTimeout == 0 {
		o.LockTimeout = time.Second
	}
	if o.SweepEvery == 0 {
		o.SweepEvery = time.Minute
	}
	if o.ProbeEvery == 0 {
		o.ProbeEvery = time.Second
	}
	if o.WALAfter == 0 {
		o.WALAfter = 64
	}
	if o.ReclaimAfter == 0 {
		o.ReclaimAfter = 15 * time.Minute
	}
	if o.Slack == 0 {
		o.Slack = 8 << 20
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return o
}

// outcomeWait limits how long a caller whose context has ended waits for a commit in progress. A commit takes
// milliseconds, so one that exceeds this limit is stuck on the disk.
const outcomeWait = 10 * time.Second

// Store implements meta.Store. It must be closed.
type Store struct {
	path    string
	opts    Options
	cache   *cache
	durable *watermark
	stats   counters
	disk    diskHealth
	// recovery does not change after Open.
	recovery RecoveryReport

	queue     requestQueue
	stopped   chan struct{}     // closed when the committer has exited
	tasks     chan func(*batch) // see onCommitter
	reclaimer *reclaimer
	// snapshots counts the snapshots in progress, during which the committer starts no WAL and reclaims no space.
	snapshots atomic.Int32
	// keysDamaged asks the committer to repair keys.
	keysDamaged atomic.Bool
	// feedInDoubt is set from a commit with an unknown outcome until the next successful one. Only the committer uses it.
	feedInDoubt bool

	// dbMu guards db. Readers hold it shared while they use db; only the committer and Close hold it exclusively.
	// Readers acquire it before bbolt's own locks.
	dbMu sync.RWMutex
	db   *bolt.DB    // nil while the file could not be opened
	file os.FileInfo // identity of the file that db has open
	down error       // why db is nil

	// Only the committer accesses the fields below.
	arena       arena
	pausedUntil time.Time // after a failed commit, requests fail with pauseErr until this time
	pauseErr    error
	// onlyGrowthPaused limits the pause to requests that grow the file. The disk is full, but claims and acks usually
	// fit into the pages that the file already has.
	onlyGrowthPaused bool
	wal              *wal      // nil if the next commit is a checkpoint
	flush            *flush    // nil unless one is running
	marked           bool      // the file may have a mark
	recentCommits    int       // commits since the last sweep, or since the WAL was closed
	nextKeyRepair    time.Time // set after a failed repair of keys
	allocatedTo      int64     // the file is known to have disk blocks up to this offset
	// append and commit are wal.append and Tx.Commit. Tests replace them to inject failures.
	append func(w *wal, changes []change) error
	commit func(tx *bolt.Tx) error
}

var _ meta.Store = (*Store)(nil)

// Open opens or creates the store in the file at path, whose directory must exist.
//
// Errors: KindUnavailable if another process has the file open, KindDenied if the file or directory is not writable,
// KindCorrupt if the file is damaged, KindFull, KindInternal.
func Open(path string, opts Options) (*Store, error) {
	s := &Store{
		path: path, opts: opts.withDefaults(), durable: newWatermark(),
		stopped: make(chan struct{}), tasks: make(chan func(*batch)),
		commit: (*bolt.Tx).Commit, append: (*wal).append,
	}
	s.reclaimer = &reclaimer{store: s, wake: make(chan struct{}, 1), stopped: make(chan struct{})}
	s.cache = newCache(s.opts.CacheBytes)
	s.queue.init(s.opts.MaxQueue)
	if err := s.open(); err != nil {
		if s.db != nil {
			_ = closeWithin(s.db, s.opts.LockTimeout)
		}
		return nil, openError(err)
	}
	if s.opts.ReadOnly {
		s.queue.close()
		close(s.stopped)
		close(s.reclaimer.stopped)
		return s, nil
	}
	delay := s.opts.ReclaimAfter
	if s.db != nil && freeBytes(s.db) > s.opts.Slack {
		delay = 0
	}
	s.reclaimer.release(s.file.Size()) // any part of the file may be unused
	go s.run()
	go s.reclaimer.run(delay)
	return s, nil
}

func (s *Store) open() error {
	open := openFile
	if s.opts.ReadOnly {
		open = openReadOnly
	}
	if err := s.adopt(open(s.path, s.opts.LockTimeout)); err != nil {
		return err
	}
	if err := s.checkMetaPages(); err != nil {
		return err
	}
	if err := s.replay(); err != nil || s.opts.ReadOnly {
		return err
	}
	// On a full disk the store can still be read, and each commit retries the checkpoint.
	if err := s.endWAL(s.newBatch()); queue.Is(err, queue.KindFull) {
		return nil
	} else if err != nil {
		return err
	}
	// A killed process may have left these files, with records that are deleted later.
	_ = os.Remove(s.path + WALSuffix)
	_ = os.Remove(s.path + copySuffix)
	if s.opts.RepairKeys {
		var err error
		if s.recovery.RepairedKeys, err = s.repairKeys(); err != nil {
			return err
		}
	}
	return s.db.View(func(tx *bolt.Tx) error {
		_ = s.keepHeadroom(tx.Size(), nil) // each checkpoint tries again
		return nil
	})
}

// Close executes the queued requests and closes the file. Later calls fail with KindUnavailable. Closing twice is not
// an error.
func (s *Store) Close() error {
	if !s.queue.close() && !s.opts.ReadOnly {
		<-s.stopped
		return nil
	}
	<-s.stopped
	<-s.reclaimer.stopped
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	db := s.db
	s.db, s.down = nil, errClosed()
	if db == nil {
		return nil
	}
	return closeFile(db, s.path, s.marked)
}

func errClosed() error {
	return &queue.Error{Op: "use store", Kind: queue.KindUnavailable, Message: "the store is closed"}
}

// Apply implements meta.Store.
func (s *Store) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := driver.ValidateOp(op); err != nil {
		return meta.Result{}, err
	}
	r := newRequest([]meta.Op{op})
	if err := s.do(ctx, op.Name(), r); err != nil {
		return meta.Result{}, err
	}
	return r.results[0], nil
}

// Transact implements meta.Store.
func (s *Store) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := driver.ValidateTransaction(ops); err != nil {
		return nil, err
	}
	r := newRequest(ops)
	if err := s.do(ctx, "transact", r); err != nil {
		return nil, err
	}
	return r.results, nil
}

// do enqueues r and waits for its result. Once the committer has taken the request, do waits up to outcomeWait beyond
// the end of ctx, because a definite outcome is worth the delay.
func (s *Store) do(ctx context.Context, op string, r *request) error {
	if err := meta.Canceled(ctx, op); err != nil {
		return err
	}
	if err := s.queue.add(r); err != nil {
		return err
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
	}
	if r.cancel() {
		return meta.Canceled(ctx, op)
	}
	limit := time.NewTimer(outcomeWait)
	defer limit.Stop()
	select {
	case <-r.done:
		return r.err
	case <-limit.C:
		return &queue.Error{Op: op, Kind: queue.KindOutcomeUnknown, Message: "the commit has not finished", Err: context.Cause(ctx)}
	}
}

// Stats has the store's counters since it was opened.
type Stats struct {
	// Commits counts successful commits, and Ops their ops. Ops/Commits is the average size of a group commit.
	Commits, Ops uint64
	// Refused counts requests that ended with an error, including failed conditions. FailedCommits counts whole
	// commits.
	Refused, FailedCommits uint64
	// DiskFull counts the commits that failed because the disk was full.
	DiskFull uint64
	// Fsyncs counts the syncs of the file and the WAL.
	Fsyncs uint64
	// RecordBytes is the size of the written records, and PageBytes the size of the pages written for them.
	RecordBytes, PageBytes uint64
	// CacheHits and CacheMisses count lookups of heads and cursors.
	CacheHits, CacheMisses uint64
	// Swept counts the expired records that were removed.
	Swept uint64
	// Queued is the current number of waiting requests, and FileBytes is the size of the file.
	Queued    int
	FileBytes int64
}

type counters struct {
	commits, ops, refused, failed, full, fsyncs, recordBytes, pageBytes, swept atomic.Uint64
}

// Stats returns the current counters.
func (s *Store) Stats() Stats {
	st := Stats{
		Commits: s.stats.commits.Load(), Ops: s.stats.ops.Load(), Refused: s.stats.refused.Load(),
		FailedCommits: s.stats.failed.Load(), Fsyncs: s.stats.fsyncs.Load(), Swept: s.stats.swept.Load(),
		RecordBytes: s.stats.recordBytes.Load(), PageBytes: s.stats.pageBytes.Load(),
		DiskFull: s.stats.full.Load(), Queued: s.queue.len(),
	}
	st.CacheHits, st.CacheMisses = s.cache.counts()
	if info, err := os.Stat(s.path); err == nil {
		st.FileBytes = info.Size()
	}
	return st
}

// Barrier implements meta.Store. A write becomes visible only after it is durable.
func (*Store) Barrier() meta.Barrier { return nil }
