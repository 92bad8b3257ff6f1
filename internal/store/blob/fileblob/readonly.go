package fileblob

import (
	"os"
	"path/filepath"
	"syscall"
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
	return readOnlyFile{osFile{f}}, nil
}

func (d readOnlyDisk) Link(string, string) error { return syscall.EROFS }
func (d readOnlyDisk) Remove(string) error       { return nil }
func (d readOnlyDisk) Mkdir(string) error        { return nil }
func (d readOnlyDisk) SyncDir(string) error      { return nil }

type readOnlyFile struct{ osFile }

func (f readOnlyFile) Sync() error { return nil }

// File returns the path of the file that holds key in the store's folder dir.
func File(dir, key string) string {
	_, name := fileOf(key)
	if loc, packed := parseLocation(key); packed {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil { // #nosec G703 -- the operator chooses the folder
			name = packName(loc.seq)
		}
	}
	return filepath.Join(dir, name)
}
