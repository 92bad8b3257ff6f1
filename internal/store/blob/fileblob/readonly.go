package fileblob

import (
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// readOnlyDisk never modifies the folder. The mkdir, remove and sync calls that Open makes are no-ops.
type readOnlyDisk struct{ osDisk }

func (d readOnlyDisk) Open(name string, create bool) (file, error) {
	if create {
		return nil, syscall.EROFS
	}
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	return unsyncedFile{osFile{f}}, nil
}

func (d readOnlyDisk) Link(string, string) error { return syscall.EROFS }
func (d readOnlyDisk) Remove(string) error       { return nil }
func (d readOnlyDisk) Mkdir(string) error        { return nil }
func (d readOnlyDisk) SyncDir(string) error      { return nil }

// File returns the path of the file that holds key in the store's folder dir.
func File(dir, key string) string {
	_, name := fileOf(key)
	if loc, packed := parseLocation(key); packed {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil { // #nosec G703 -- the operator chooses the folder
			name = packName(findPack(dir, loc))
		}
	}
	return filepath.Join(dir, name)
}

// findPack returns the pack that holds loc, or else a damaged one that may. It opens packs only if several share the number.
func findPack(dir string, loc location) packID {
	found := newPackID(loc.seq, 0)
	d := readOnlyDisk{osDisk{dir}}
	names, err := d.ReadDir(packsDir)
	if err != nil || !slices.ContainsFunc(names, func(name string) bool {
		id, ok := parsePackName(name)
		return ok && id.seq() == loc.seq && id.variant() > 0
	}) {
		return found
	}
	s, err := Open(dir, time.Now, Options{ReadOnly: true, disk: d})
	if err != nil {
		return found
	}
	defer s.Close() //nolint:errcheck // it was only read
	for id := range s.packIDs(loc.seq) {
		src, err := s.openEntry(id, "find object", loc.String(), loc)
		if err == nil {
			src.release()
			return id
		}
		if !queue.Is(err, queue.KindNotFound) {
			found = id
		}
	}
	return found
}
