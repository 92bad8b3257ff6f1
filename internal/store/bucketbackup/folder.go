package bucketbackup

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
)

// folder applies entries to the files of a new data folder.
type folder struct {
	records *boltmeta.Builder
	objects string
}

func newFolder(dir string) (*folder, error) {
	objects := filepath.Join(dir, backup.ObjectsName)
	if err := os.Mkdir(objects, 0o700); err != nil {
		return nil, err
	}
	records, err := boltmeta.NewBuilder(filepath.Join(dir, backup.MetaName))
	return &folder{records, objects}, err
}

func (f *folder) close() error { return f.records.Close() }

// apply reads the rest of an entry, and applies it.
func (f *folder) apply(kind byte, key string, entries *entryReader) error {
	switch kind {
	case setRecord:
		value := entries.field()
		if entries.err != nil {
			return entries.err
		}
		return f.records.Set(key, value)
	case deleteRecord:
		return f.records.Set(key, nil)
	case createObject, deleteObject:
		// A key becomes a path, and whoever can write to the bucket must not reach other files that way.
		if blob.ValidateKey("key", key) != nil {
			return errMalformed
		}
		if kind == createObject {
			return f.createObject(key, entries)
		}
		if err := os.Remove(f.pathOf(blob.Info{Key: key})); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	return errMalformed
}

func (f *folder) pathOf(info blob.Info) string {
	name, _, _ := fileblob.AsFile(info, nil)
	return filepath.Join(f.objects, name)
}

// createObject writes to another name first, so that an entry that does not count leaves an earlier copy of the object intact.
func (f *folder) createObject(key string, entries *entryReader) error {
	info, content := entries.object(key)
	_, _, file := fileblob.AsFile(info, content)
	path, temporary := f.pathOf(info), filepath.Join(f.objects, "incoming")
	out, err := os.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, file)
	if err := errors.Join(err, out.Close()); err != nil {
		return err
	}
	if !entries.objectCounts() {
		return os.Remove(temporary)
	}
	// Parquet files have no other record of their age.
	if err := errors.Join(os.Chtimes(temporary, info.Modified, info.Modified), os.MkdirAll(filepath.Dir(path), 0o700)); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}
