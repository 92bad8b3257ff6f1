package bucketbackup

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// StateName is the file in the data folder that lists, one on each line, the generations that the folder has written or was
// restored from.
const StateName = "backup-generations"

// ErrForeignBackup means that the bucket has a backup, none of which belongs to this folder.
var ErrForeignBackup = errors.New("the bucket has the backup of another data folder, so nothing is shipped: restore that backup, or use another prefix")

var errFilesGone = errors.New("files of the backup were deleted from the bucket; a new snapshot follows")

// ownership is the content of the file StateName.
type ownership struct {
	dir string

	mu          sync.Mutex // guards generations
	generations []generationID
}

func (o *ownership) load(dir string) error {
	o.dir = dir
	text, err := os.ReadFile(filepath.Join(dir, StateName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for line := range strings.FieldsSeq(string(text)) {
		o.generations = append(o.generations, generationID(line))
	}
	return err
}

func (o *ownership) has(id generationID) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Contains(o.generations, id)
}

// set replaces the list durably.
func (o *ownership) set(generations []generationID) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	var text []byte
	for _, id := range generations {
		text = append(append(text, id...), '\n')
	}
	path := filepath.Join(o.dir, StateName)
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return err
	}
	if err := syncPath(path + ".new"); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	o.generations = generations
	return syncPath(o.dir)
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// findGenerations returns the generations in the bucket, and those of them that the folder owns.
func (s *Shipper) findGenerations(ctx context.Context) (all, owned []generationID, err error) {
	err = s.retry(ctx, func(ctx context.Context) (err error) {
		all, err = listGenerations(ctx, s.Bucket)
		return err
	})
	return all, slices.DeleteFunc(slices.Clone(all), func(id generationID) bool { return !s.owned.has(id) }), err
}

// register begins a generation in the bucket.
func (s *Shipper) register(ctx context.Context) (generationID, error) {
	all, owned, err := s.findGenerations(ctx)
	if err != nil {
		return "", err
	}
	if s.TakeOver {
		owned = all
	}
	if len(owned) == 0 && len(all) > 0 {
		return "", ErrForeignBackup
	}
	began := s.clock.Millis()
	for _, id := range all {
		began = max(began, id.began()+1) // the order must hold even if the clock was set back
	}
	id := newGenerationID(began, s.IDs)
	// The folder comes first, or after a crash it would take its own generation for another server's.
	if err := s.owned.set(append(owned, id)); err != nil {
		return "", err
	}
	s.TakeOver = false
	return id, s.put(ctx, id.marker(), encodeOrigin(s.Dir))
}

// checkOwnership reports the generations of other servers, and fails if the current one has been deleted.
func (s *Shipper) checkOwnership(ctx context.Context, current generationID) error {
	all, owned, err := s.findGenerations(ctx)
	if err != nil {
		return err
	}
	s.update(func(status *Status) {
		rivals := len(all) - len(owned)
		if rivals > status.Rivals {
			s.Logger.Error("another server ships its backup to the same place; give one of them another prefix")
		}
		status.Rivals = rivals
	})
	if !slices.Contains(owned, current) {
		return errFilesGone
	}
	return nil
}
