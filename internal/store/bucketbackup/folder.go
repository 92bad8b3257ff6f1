package bucketbackup

import (
	"errors"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
)

// folder applies entries to the files of a new data folder.
type folder struct {
	records *boltmeta.Builder
	objects *fileblob.Importer
}

func newFolder(dir string) (*folder, error) {
	objects, err := fileblob.NewImporter(filepath.Join(dir, backup.ObjectsName))
	if err != nil {
		return nil, err
	}
	records, err := boltmeta.NewBuilder(filepath.Join(dir, backup.MetaName))
	if err != nil {
		return nil, errors.Join(err, objects.Close())
	}
	return &folder{records, objects}, nil
}

func (f *folder) close() error { return errors.Join(f.objects.Close(), f.records.Close()) }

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
		return f.objects.Remove(key)
	}
	return errMalformed
}

// createObject reads the rest of an entry. One that does not count leaves an earlier copy of the object intact.
func (f *folder) createObject(key string, entries *entryReader) error {
	info, content := entries.object(key)
	return f.objects.Add(info, content, entries.objectCounts)
}
