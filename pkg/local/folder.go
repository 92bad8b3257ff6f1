package local

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	objectsName = backup.ObjectsName
	metaName    = backup.MetaName
	walName     = metaName + boltmeta.WALSuffix
	keyName     = backup.KeyName
	// shortageName is diskspace.Options.Marker.
	shortageName = "low-space"
	// stageName is the staging folder of a restore in progress.
	stageName         = "restoring"
	unfinishedRestore = "a restore into it has not finished: wait for it or, if it was killed, empty the folder and restore again"
)

// layout holds the paths of the parts of a data folder.
type layout struct{ dir, objects, meta, key string }

func layoutOf(dir string) layout {
	return layout{dir, filepath.Join(dir, objectsName), filepath.Join(dir, metaName), filepath.Join(dir, keyName)}
}

// checkComplete rejects a folder that was used before and has since lost a part. A start would recreate that part
// empty, and silently lose all acknowledged messages. The key is written last, after the other parts are durable, so if
// the key exists they must exist too, and the metadata file cannot be empty.
func (l layout) checkComplete() error {
	if _, err := os.Stat(filepath.Join(l.dir, stageName)); err == nil {
		return l.corruptError(l.dir, unfinishedRestore)
	}
	if _, err := os.Stat(l.key); err != nil && !l.hasPacks() {
		return nil
	}
	const advice = "put it back, or use another folder"
	info, err := os.Stat(l.meta)
	switch {
	case os.IsNotExist(err):
		return l.corruptError(l.meta, "it is missing from a data folder that has been used before: "+advice)
	case err == nil && info.Size() == 0:
		return l.corruptError(l.meta, "it is empty in a data folder that has been used before: "+advice)
	}
	if _, err := os.Stat(l.objects); os.IsNotExist(err) {
		return l.corruptError(l.objects, "it is missing from a data folder that has been used before: "+advice)
	}
	return nil
}

// hasPacks recognizes a used folder whose key was deleted in order to rotate it.
func (l layout) hasPacks() bool {
	names, err := os.ReadDir(filepath.Join(l.objects, "packs"))
	return err == nil && len(names) > 0
}

func (l layout) corruptError(path, message string) error {
	return &queue.Error{Op: "open data folder", Subject: path, Kind: queue.KindCorrupt, Message: message}
}

// stores holds the open parts of a data folder.
type stores struct {
	paths layout
	files *fileblob.Store
	meta  *boltmeta.Store
	key   [signedurl.KeyBytes]byte
	// disk is nil unless a server uses the stores.
	disk *diskspace.Volume
	// logger receives the errors of background work. It may be nil.
	logger *slog.Logger
	// repairKeys is boltmeta.Options.RepairKeys.
	repairKeys bool
	// shipping is nil unless a server has a continuous backup.
	shipping *shipping
	// feed, unless nil, receives the changes of the records instead of shipping.
	feed boltmeta.Feed
	// incarnation is zero unless a server uses the stores.
	incarnation primary.Incarnation
}

// open opens the stores, and creates them unless readOnly is set. After an error the caller must still call close.
func (s *stores) open(dir string, readOnly bool) (err error) {
	at := layoutOf(dir)
	s.paths = at
	if err := at.checkComplete(); err != nil {
		return err
	}
	// The object store comes first, because it creates the folders durably.
	if s.files, err = fileblob.Open(at.objects, time.Now, fileblob.Options{ReadOnly: readOnly, Volume: s.disk, Logger: s.logger}); err != nil {
		return err
	}
	options := boltmeta.Options{ReadOnly: readOnly, RepairKeys: s.repairKeys, Disk: s.disk, Log: s.logger, Feed: s.feed}
	if s.shipping != nil {
		options.Feed = s.shipping.tracker
	}
	s.meta, err = boltmeta.Open(at.meta, options)
	if err != nil {
		return err
	}
	if err := storeformat.Check(context.Background(), s.meta); err != nil || readOnly {
		return err
	}
	s.key, err = signedurl.LoadOrCreateKey(at.key, rand.Reader)
	return err
}

// objects returns the object store for writing, so that a continuous backup sees every change.
func (s *stores) objects() blob.Store {
	if s.shipping == nil {
		return s.files
	}
	return s.shipping.tracker.Objects(s.files)
}

// shutDown closes the stores of a server after its last write.
func (s *stores) shutDown(ctx context.Context) error {
	shipErr, closeErr := s.shipping.close(ctx), s.close()
	if closeErr == nil {
		s.recordStop()
		s.shipping.saveCheckpoint()
	}
	return errors.Join(shipErr, closeErr)
}

func (s *stores) close() error {
	var errs []error
	if s.meta != nil {
		errs = append(errs, s.meta.Close())
	}
	if s.files != nil {
		errs = append(errs, s.files.Close())
	}
	return errors.Join(errs...)
}

// openExisting opens a data folder without creating one. Without readOnly, it opens the folder for a repair.
func openExisting(dir string, readOnly bool) (*stores, error) {
	at := layoutOf(dir)
	if err := at.checkComplete(); err != nil {
		return nil, err
	}
	if _, err := os.Stat(at.meta); err != nil {
		return nil, &queue.Error{
			Op: "open data folder", Subject: dir,
			Kind: queue.KindNotFound, Message: "no server has stored anything there", Err: err,
		}
	}
	opened := &stores{repairKeys: !readOnly}
	if err := opened.open(dir, readOnly); err != nil {
		return nil, errors.Join(err, opened.close())
	}
	return opened, nil
}

// objectPaths returns a function that maps an object's key to its file in the data folder.
func objectPaths(dir string) func(key string) string {
	return func(key string) string { return fileblob.File(layoutOf(dir).objects, key) }
}

func absolute(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return dir
}
