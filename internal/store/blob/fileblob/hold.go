package fileblob

import (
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

// wholeGate is the weight of a hold; a change that waits for holds has 1.
const wholeGate = math.MaxInt32

// Hold keeps every object as it is until release is called: deletions wait. So do new plain files, because other programs
// take each one for valid, whether a record names it or not. All other writes go on. What waits comes before the next hold.
func (s *Store) Hold(ctx context.Context) (release func(), err error) {
	return s.enter(ctx, "hold objects", wholeGate)
}

func (s *Store) enter(ctx context.Context, op string, weight int64) (leave func(), err error) {
	if s.gate.Acquire(ctx, weight) != nil {
		return nil, blob.Canceled(ctx, op, "")
	}
	return func() { s.gate.Release(weight) }, nil
}

// CreateTemp makes a file on the store's disk. The caller removes it; after a crash Open does.
func (s *Store) CreateTemp() (*os.File, error) {
	f, err := os.CreateTemp(filepath.Join(s.dir, tmpDir), "")
	if err != nil {
		return nil, ioError("create file", tmpDir, err)
	}
	return f, nil
}

// Listing is the files of a store at one time.
type Listing struct {
	s     *Store
	files []listed
}

type listed struct {
	name string
	// pack is nil for other files; size is how much of it was synced.
	pack *pack
	size int64
}

// Files lists the files of all objects that were stored before the call. The listing is good while the caller has a Hold.
func (s *Store) Files() (*Listing, error) {
	l := &Listing{s: s}
	s.mu.Lock()
	for _, seq := range slices.Sorted(maps.Keys(s.packs)) {
		p := s.packs[seq]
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

// Copy hands each file to a function, with its name below the store's folder. Together they are a folder that Open accepts.
func (l *Listing) Copy(to func(name string, size int64, modified time.Time, content io.Reader) error) error {
	for _, one := range l.files {
		f, err := l.s.disk.Open(one.name, false)
		if err != nil {
			if one.pack != nil && one.pack.reclaimed() {
				continue // all of it was deleted before the hold
			}
			return ioError("copy objects", one.name, err)
		}
		size, modified, err := f.Stat()
		if one.pack != nil {
			size = one.size
		}
		if err == nil {
			err = to(one.name, size, modified, io.NewSectionReader(f, 0, size))
		}
		_ = f.Close() // only read
		if err != nil {
			return err
		}
	}
	return nil
}

func (p *pack) reclaimed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gone
}
