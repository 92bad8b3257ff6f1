package fileblob

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

// holdWeight is the semaphore weight of a Hold. A change that waits for holds has weight 1.
const holdWeight = math.MaxInt32

// Hold blocks deletions and the reclaimer until release is called. It also blocks new plain files, because other
// programs treat every such file as valid, whether or not a record refers to it. All other writes continue. Blocked
// calls run before the next hold starts.
func (s *Store) Hold(ctx context.Context) (release func(), err error) {
	return s.acquireHoldSem(ctx, "hold objects", holdWeight)
}

func (s *Store) acquireHoldSem(ctx context.Context, op string, weight int64) (leave func(), err error) {
	if s.holdSem.Acquire(ctx, weight) != nil {
		return nil, blob.Canceled(ctx, op, "")
	}
	return func() { s.holdSem.Release(weight) }, nil
}

// CreateTemp creates a temporary file on the store's disk. The caller must remove it; after a crash, Open does.
func (s *Store) CreateTemp() (*os.File, error) {
	f, err := os.CreateTemp(filepath.Join(s.dir, tmpDir), "")
	if err != nil {
		return nil, ioError("create file", tmpDir, err)
	}
	return f, nil
}

// Listing is a snapshot of a store's files.
type Listing struct {
	s     *Store
	files []listed
}

type listed struct {
	name string
	// pack is nil unless the file is a pack. size is the pack's synced length.
	pack *pack
	size int64
}

// Files lists the files of all objects stored before the call. The listing is valid while the caller has a Hold.
func (s *Store) Files() (*Listing, error) {
	l := &Listing{s: s}
	s.mu.Lock()
	for _, id := range slices.Sorted(maps.Keys(s.packs)) {
		p := s.packs[id]
		l.files = append(l.files, listed{p.name(), p, p.limit.Load()})
	}
	s.mu.Unlock()
	for shard := range 256 {
		dir := shardDir(byte(shard))
		names, err := s.disk.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, ioError("list objects", dir, err)
		}
		for _, name := range names {
			if key, hashed := keyOfName(name); hashed || key != "" {
				l.files = append(l.files, listed{name: dir + "/" + name})
			}
		}
	}
	plain, err := s.plainKeys("", "")
	for _, info := range plain {
		l.files = append(l.files, listed{name: info.Key})
	}
	return l, err
}

// Copy calls to for each file, with its name relative to the store's folder. Together, the files form a folder that
// Open accepts. They have zeros in place of the data of deleted entries.
func (l *Listing) Copy(to func(name string, size int64, modified time.Time, content io.Reader) error) error {
	for _, item := range l.files {
		f, err := l.s.disk.Open(item.name, false)
		if err != nil {
			if item.pack != nil && item.pack.removed() {
				continue // all its entries were deleted before the hold
			}
			return ioError("copy objects", item.name, err)
		}
		size, modified, err := f.Stat()
		var content io.Reader = io.NewSectionReader(f, 0, size)
		if err == nil && item.pack != nil {
			size = item.size
			content, err = item.pack.withoutDeleted(f, size)
		}
		if err == nil {
			err = to(item.name, size, modified, content)
		}
		_ = f.Close() // only read
		if err != nil {
			return err
		}
	}
	return nil
}

// withoutDeleted returns the first size bytes of the pack, with its free space erased.
func (p *pack) withoutDeleted(f file, size int64) (io.Reader, error) {
	if p.damaged {
		return io.NewSectionReader(f, 0, size), nil
	}
	l, err := p.scan(f, size)
	if err != nil {
		return nil, readError("copy objects", p.name(), err)
	}
	if p.compacted && !l.damaged && size-l.end > entryHeader {
		l.entries = append(l.entries, newGap(l.end, size)) // an interrupted move to the end of the file
	}
	var parts []io.Reader
	var from int64
	for _, e := range l.entries {
		if e.deleted {
			parts = append(parts, io.NewSectionReader(f, from, e.at-from), bytes.NewReader(p.header(&e)), io.LimitReader(zeros{}, e.size))
			from = e.at + entryHeader + e.size
		}
	}
	return io.MultiReader(append(parts, io.NewSectionReader(f, from, size-from))...), nil
}
