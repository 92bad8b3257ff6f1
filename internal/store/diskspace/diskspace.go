// Package diskspace keeps a reserve of free space on the volume of a data folder. New messages are refused before they
// would use the reserve, which is left to everything that frees space: acks, purges, deletions and the compactor.
//
// Pitfall: other programs can still fill the volume, so the stores must also work without any free space.
package diskspace

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// The default reserve is a fifth of a small volume. It does not grow with a large one, because no step of freeing space does.
	reserveDivisor    = 5
	maxDefaultReserve = 256 << 20
	// measureEvery is how long Acquire relies on its estimate while that is far from the reserve.
	measureEvery = 100 * time.Millisecond
	// requestOverhead allows for the refs and headers of a request.
	requestOverhead = 1 << 10
	// folderEvery is how long the folder's size is cached, because measuring it reads every file's attributes.
	folderEvery = time.Minute
)

// Options configure a Volume.
type Options struct {
	// Reserve is in bytes. 0 means the default, and a negative value means none.
	Reserve int64
	// Marker, unless empty, is the path of a file that exists while the volume is RecentlyShort.
	Marker string
	// Measure replaces the function of that name in tests.
	Measure func(dir string) (total, free int64, err error)
}

// Volume is the file system that holds a data folder. It is safe for concurrent use. A nil Volume, or one that cannot be
// measured, always has space.
type Volume struct {
	dir     string
	options Options
	// pending is the size of the writes in progress, which a measurement may not show yet.
	pending  atomic.Int64
	refusals atomic.Uint64
	shortage shortage

	mu         sync.Mutex // guards the fields below
	usage      Usage
	measuredAt time.Time
	// acquired is the size of the writes that began after measuredAt.
	acquired int64

	folderMu    sync.Mutex // guards the fields below
	folderBytes int64
	folderAt    time.Time
	// freeThen is the free space at folderAt.
	freeThen int64
}

// Usage is a measurement in bytes. Total is 0 if the volume cannot be measured.
type Usage struct{ Total, Free, Reserve int64 }

// New returns the volume of a folder.
func New(dir string, o Options) *Volume {
	if o.Measure == nil {
		o.Measure = Measure
	}
	v := &Volume{dir: dir, options: o}
	v.shortage.load(o.Marker)
	return v
}

// Acquire admits a write of new messages, and must be followed by Release with the same size when that has ended.
//
// Errors: Full if the write would use the reserve.
func (v *Volume) Acquire(size int64) error { return v.acquire(size, 1) }

// AcquireForCopy is Acquire for copies of stored messages, which may use half of the reserve. A backlog that has filled
// the volume could otherwise never reach its consumers.
func (v *Volume) AcquireForCopy(size int64) error { return v.acquire(size, 2) }

func (v *Volume) acquire(size, divisor int64) error {
	if v == nil {
		return nil
	}
	size += requestOverhead
	v.mu.Lock()
	defer v.mu.Unlock()
	needed := v.pending.Load() + size
	// Records take up to twice their size, because the pages of the metadata file are not full.
	if time.Since(v.measuredAt) >= measureEvery || v.usage.Free-2*(v.acquired+needed) < 2*v.usage.Reserve {
		v.measure()
	}
	if u := v.usage; u.Reserve > 0 && u.Free-needed < u.Reserve/divisor {
		v.refusals.Add(1)
		return &queue.Error{Op: "store messages", Kind: queue.KindFull, Message: fmt.Sprintf(
			"the disk is full except for the %s that the server reserves for consuming and deleting messages", siunit.Bytes(u.Reserve))}
	}
	v.acquired += size
	v.pending.Add(size)
	return nil
}

// Release ends a write that was admitted.
func (v *Volume) Release(size int64) {
	if v != nil {
		v.pending.Add(-size - requestOverhead)
	}
}

// Refusals counts the writes that were not admitted.
func (v *Volume) Refusals() uint64 { return v.refusals.Load() }

// Usage measures the volume, which takes one system call.
func (v *Volume) Usage() Usage {
	if v == nil {
		return Usage{}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.measure()
	return v.usage
}

func (v *Volume) measure() {
	v.usage, v.measuredAt, v.acquired = Usage{}, time.Now(), 0
	total, free, err := v.options.Measure(v.dir)
	if err != nil || total <= 0 {
		return // some network file systems report no size, and the stores report a failing disk themselves
	}
	v.usage = Usage{Total: total, Free: free, Reserve: max(0, v.options.Reserve)}
	if v.options.Reserve == 0 {
		v.usage.Reserve = min(total/reserveDivisor, maxDefaultReserve)
	}
}

// Full reports whether even a request of ordinary size is refused.
func (u Usage) Full() bool { return u.Total > 0 && u.Free-u.Reserve < min(1<<20, u.Total/20) }

// Short reports whether the volume is full or nearly full: the folder has taken four fifths of the space that it can
// have, or less than one more reserve is left. So a small folder is not short of space on a large disk that is mostly in
// use by others.
func (v *Volume) Short() bool {
	u := v.Usage()
	left := u.Free - u.Reserve
	if u.Full() || left < min(u.Reserve, u.Total/reserveDivisor) {
		return true
	}
	return 4*left < u.Total-u.Free && 4*left < v.FolderBytes()
}

// FolderBytes returns the space that the folder takes. The result is cached while the free space hardly changes.
func (v *Volume) FolderBytes() int64 {
	free := v.Usage().Free
	v.folderMu.Lock()
	defer v.folderMu.Unlock()
	change := max(free-v.freeThen, v.freeThen-free)
	if time.Since(v.folderAt) >= folderEvery || change > v.folderBytes/20 {
		v.folderBytes, v.folderAt, v.freeThen = Allocated(v.dir), time.Now(), free
	}
	return v.folderBytes
}
