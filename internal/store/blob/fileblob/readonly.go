package fileblob

import (
	"os"
	"path/filepath"
	"syscall"
)

// readOnlyDisk changes nothing: what Open would make, remove or sync stays as it is.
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

// File is where the object of a key lies, below the store's folder.
func File(key string) string {
	if loc, packed := parseLocation(key); packed {
		return filepath.FromSlash(packName(loc.seq))
	}
	_, name := fileOf(key)
	return filepath.FromSlash(name)
}
