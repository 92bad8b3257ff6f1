package bucketbackup

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// folder applies entries to the files of a new data folder.
type folder struct {
	records  *boltmeta.Builder
	objects  *fileblob.Importer
	metaPath string
}

func newFolder(dir string) (*folder, error) {
	objects, err := fileblob.NewImporter(filepath.Join(dir, backup.ObjectsName))
	if err != nil {
		return nil, err
	}
	metaPath := filepath.Join(dir, backup.MetaName)
	records, err := boltmeta.NewBuilder(metaPath)
	if err != nil {
		return nil, errors.Join(err, objects.Close())
	}
	return &folder{records, objects, metaPath}, nil
}

func (f *folder) close() error {
	if err := errors.Join(f.objects.Close(), f.records.Close()); err != nil || !f.objects.HasPacks() {
		return err
	}
	return f.raiseFormatLevel(context.Background())
}

// importedPacksLevel is the format level of the packs that a fileblob.Importer writes.
const importedPacksLevel = record.FormatPendingAppends

// raiseFormatLevel locks out older servers, which would skip the messages in imported packs as damaged.
func (f *folder) raiseFormatLevel(ctx context.Context) error {
	store, err := boltmeta.Open(f.metaPath, boltmeta.Options{})
	if err != nil {
		return err
	}
	format, _, err := meta.Fetch[*record.Format](ctx, store, record.FormatKey())
	switch {
	case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
		err = nil // a restore may be incomplete or damaged; the first start or fsck deals with the level
	case err == nil && format.Level < importedPacksLevel:
		err = record.RaiseFormatLevel(ctx, store, queue.NewIDs(nil), importedPacksLevel)
	}
	return errors.Join(err, store.Close())
}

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
