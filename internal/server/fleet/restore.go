package fleet

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/pgmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// copyWorkers is how many objects are copied at once.
	copyWorkers = 8
	// recordsPerPage bounds the records in one transaction.
	recordsPerPage = 1000
)

// Source restores a backup into the empty folder dir, as local.Restore and local.RestoreFromBucket do. That includes
// the renewal of segments, so a database never has the restored records without it.
type Source func(ctx context.Context, dir string) error

// RestoreOptions configure Restore. The zero value is ready to use.
type RestoreOptions struct {
	// TempDir is the folder in which the backup is unpacked. Empty means os.TempDir.
	TempDir string
	// Progress, if not nil, receives the numbers of objects and records that have been copied so far.
	Progress func(objects, records int)
}

// Restore copies a backup into a PostgreSQL database that no server has used, and into its
// bucket if it has one. Objects keep their keys and records their versions, so receipts and idempotency keys stay valid.
//
// Nothing is copied until the whole backup has been unpacked and verified. From then until the copy is complete, the
// database has a setting that keeps servers from starting, and that lets another Restore start over. The restored database is
// the chosen store of its bucket.
//
// Errors are Exists if the database or the bucket has been used, Conflict if another restore is running, Full if the
// temporary folder is, and those of source, of Open and of the stores.
func Restore(ctx context.Context, source Source, storage Storage, o RestoreOptions) (err error) {
	lock, err := lockForRestore(ctx, storage)
	if err != nil {
		return err
	}
	defer lock.close(ctx)
	// Unpacking can take hours, so the destination is checked first.
	again, err := lock.checkUnused(ctx)
	if err == nil && storage.Bucket.Name != "" {
		err = checkBucketUnused(ctx, storage, again)
	}
	if err != nil {
		return err
	}
	dir, err := Unpack(ctx, source, o.TempDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := lock.begin(ctx); err != nil {
		return err
	}
	c := &copier{lock: lock, progress: o.Progress}
	if err := c.run(ctx, dir, storage, again); err != nil {
		return fmt.Errorf("%w; the restore is unfinished: run it again to start over", err)
	}
	if err := lock.finish(ctx); err != nil {
		return fmt.Errorf("%w; the restore may be complete: start a server, and restore again only if it reports an unfinished restore", err)
	}
	return nil
}

// checkBucketUnused returns Exists if the bucket has objects of Spillway, unless an unfinished restore may have put them
// there.
func checkBucketUnused(ctx context.Context, storage Storage, again bool) error {
	config := storage.Bucket
	bucket, err := cloud.OpenBucket(ctx, config)
	if err != nil {
		return err
	}
	if err := cloud.CheckBucket(ctx, bucket, config.Name); err != nil {
		return err
	}
	switch _, err := bucket.Head(ctx, blob.OwnerMarkerKey); {
	case err != nil && !queue.Is(err, queue.KindNotFound):
		return err
	case err == nil && again:
		stores, err := Open(ctx, storage, OpenOptions{Mode: ModeRestore}) // verifies that the marker belongs to this database
		if err != nil {
			return err
		}
		defer stores.Close()
		return stores.requireRestorableBucket(ctx)
	}
	return eachPage(ctx, bucket, func([]string) error {
		return &queue.Error{
			Op: "restore into bucket", Subject: config.Name, Kind: queue.KindExists,
			Message: "it has Spillway data, and nothing is overwritten: use an empty bucket",
		}
	})
}

// requireRestorableBucket returns Exists if another store may be using the bucket. A copy of a database with an unfinished restore
// has the marker's ID too. But a bucket gets its first token at the end of a restore, and the copy does not know that one.
func (s *Stores) requireRestorableBucket(ctx context.Context) error {
	status, err := s.gate().Check(ctx)
	if err != nil || status.Deletes() || status.NeverChosen {
		return err
	}
	return &queue.Error{
		Op: "restore into bucket", Subject: s.Owner.Bucket, Kind: queue.KindExists,
		Message: "a restore into it has copied everything, so it may be in use by a copy of this database, and nothing is overwritten: " +
			"use a new database and an empty bucket",
	}
}

// chooseRestored makes the restored database the chosen store of its bucket.
func (s *Stores) chooseRestored(ctx context.Context) error {
	if err := s.requireRestorableBucket(ctx); err != nil {
		return err
	}
	return s.gate().TakeOver(ctx)
}

// eachPage calls visit with the keys of Spillway's objects, a page at a time. A bucket may hold other objects too.
func eachPage(ctx context.Context, objects blob.Store, visit func(keys []string) error) error {
	for page, err := range blob.Pages(ctx, objects, blob.PrefixBatches, blob.PrefixFiles, blob.PrefixSegments, blob.PrefixUploads) {
		if err == nil && len(page.Objects) > 0 {
			err = visit(page.Keys())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Unpack restores a backup into a new data folder inside parent, which the caller removes.
func Unpack(ctx context.Context, source Source, parent string) (dir string, err error) {
	if parent == "" {
		parent = os.TempDir()
	}
	if dir, err = os.MkdirTemp(parent, "spillway-restore-"); err == nil {
		if err = source(ctx, dir); err != nil {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	switch {
	case isFull(err):
		err = &queue.Error{
			Op: "unpack the backup in", Subject: parent, Kind: queue.KindFull,
			Message: "the folder needs as much free space as the backup's size: choose another one with --temp-dir",
		}
	case dir == "":
		err = fmt.Errorf("cannot unpack the backup: %w; choose another folder with --temp-dir", err)
	}
	return dir, err
}

func isFull(err error) bool {
	return osfile.IsFull(err) || queue.Is(err, queue.KindFull)
}

// copier copies a data folder to shared stores.
type copier struct {
	lock     *restoreLock
	progress func(objects, records int)

	objects, records int
}

// run copies the data folder dir. With again, it first deletes what an earlier restore has left in the bucket.
func (c *copier) run(ctx context.Context, dir string, storage Storage, again bool) error {
	to, err := Open(ctx, storage, OpenOptions{Mode: ModeRestore})
	if err != nil {
		return err
	}
	defer to.Close()
	switch {
	case storage.Bucket.Name == "":
		err = copyURLKey(ctx, dir, to)
	case again:
		guarded := to.gate().GuardRestore(to.Blob)
		err = eachPage(ctx, to.Blob, func(keys []string) error { return guarded.Delete(ctx, slices.DeleteFunc(keys, blob.IsOwnerKey)...) })
	}
	if err == nil {
		err = c.copyObjects(ctx, dir, to.Blob)
	}
	if err == nil {
		err = c.copyRecords(ctx, dir, to.Meta.(*pgmeta.Store))
	}
	if err == nil && to.Owner != nil {
		err = to.chooseRestored(ctx)
	}
	return err
}

// copyURLKey keeps the upload and download URLs valid that were signed before the backup.
func copyURLKey(ctx context.Context, dir string, to *Stores) error {
	key, err := signedurl.LoadOrCreateKey(filepath.Join(dir, backup.KeyName), rand.Reader)
	if err == nil {
		_, err = to.DB.Setting(ctx, settingURLKey, key[:])
	}
	return err
}

func (c *copier) copyObjects(ctx context.Context, dir string, to blob.Store) error {
	from, err := fileblob.Open(filepath.Join(dir, backup.ObjectsName), time.Now, fileblob.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer from.Close() //nolint:errcheck // it was only read
	return eachPage(ctx, from, func(keys []string) error {
		group, groupCtx := errgroup.WithContext(ctx)
		group.SetLimit(copyWorkers)
		for _, key := range keys {
			group.Go(func() error { return copyObject(groupCtx, from, to, key) })
		}
		if err := group.Wait(); err != nil {
			return err
		}
		c.objects += len(keys)
		return c.endPage(ctx)
	})
}

func copyObject(ctx context.Context, from, to blob.Store, key string) error {
	r, info, err := from.Open(ctx, key, blob.Span{})
	if err != nil {
		return err
	}
	defer r.Close() //nolint:errcheck // it was only read
	// A data folder keeps no checksum of a Parquet file.
	_, err = to.Put(ctx, key, r, blob.Expected{Size: info.Size, CRC32C: info.CRC32C, HasCRC32C: info.CRC32C != 0})
	return err
}

func (c *copier) copyRecords(ctx context.Context, dir string, to *pgmeta.Store) error {
	from, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer from.Close() //nolint:errcheck // it was only read
	var after meta.Key
	for more := true; more; {
		var found []meta.Scanned
		if found, more, err = from.Scan(ctx, after, recordsPerPage); err != nil {
			return err
		}
		items := make([]meta.Item, 0, len(found))
		for _, scanned := range found {
			if scanned.Err != nil {
				return scanned.Err
			}
			after = scanned.Key
			if !slices.Contains(bucketRecordKeys(), scanned.Key) { // an older version backs up the gate's record like any other
				items = append(items, scanned.Item)
			}
		}
		if err := to.Load(ctx, items); err != nil {
			return err
		}
		c.records += len(items)
		if err := c.endPage(ctx); err != nil {
			return err
		}
	}
	return nil
}

// endPage reports the progress, and stops the copy if another restore could have started.
func (c *copier) endPage(ctx context.Context) error {
	if c.progress != nil {
		c.progress(c.objects, c.records)
	}
	return c.lock.verify(ctx)
}
