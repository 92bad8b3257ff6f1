package local

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Backup writes a backup of the data folder of a server that is not running, and changes nothing in it.
//
// Errors: as of Check; those of w.
func Backup(ctx context.Context, dir string, w io.Writer) (*backup.Summary, error) {
	opened, err := openUsed(dir, true)
	if err != nil {
		return nil, err
	}
	sum, err := opened.archive(ctx, w, opened.at.meta, time.Now())
	return sum, errors.Join(err, opened.close())
}

// backup writes a backup of stores that are in use. An object is stored before a record names it, and deleted after the
// last one that did. So with deletions held from before the snapshot, a listing after it has all that the snapshot names,
// and the backup is what a crash at that moment could have left.
func (s *stores) backup(ctx context.Context, w io.Writer) error {
	began := time.Now()
	release, err := s.files.Hold(ctx)
	if err != nil {
		return err
	}
	defer release()
	// Through a file, so that no commit ever waits for w.
	snapshot, err := s.files.CreateTemp()
	if err != nil {
		return err
	}
	defer os.Remove(snapshot.Name()) //nolint:errcheck // or else the next start does
	defer context.AfterFunc(ctx, func() { _ = snapshot.Close() })()
	err = errors.Join(s.meta.Snapshot(ctx, snapshot), snapshot.Close())
	if queue.Is(err, queue.KindFull) {
		return &queue.Error{
			Op: "back up", Kind: queue.KindFull, Err: err,
			Message: "the server's disk has no room for a copy of meta.db: make room, or stop the server and use --data",
		}
	}
	if err == nil {
		_, err = s.archive(ctx, w, snapshot.Name(), began)
	}
	return err
}

// archive writes the metadata in a file that does not change, and all objects that there are now.
func (s *stores) archive(ctx context.Context, w io.Writer, snapshot string, began time.Time) (*backup.Summary, error) {
	objects, err := s.files.Files()
	if err != nil {
		return nil, err
	}
	out, err := backup.NewWriter(ctx, w, began)
	if err != nil {
		return nil, err
	}
	if err := addFile(out, metaName, snapshot); err != nil {
		return nil, err
	}
	// Only a server that has crashed leaves one.
	if err := addFile(out, walName, snapshot+boltmeta.WALSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	// It may have been removed in order to get a new one.
	if err := addFile(out, keyName, s.at.key); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	err = objects.Copy(func(name string, size int64, modified time.Time, content io.Reader) error {
		return out.Add(objectsName+"/"+name, size, modified, content)
	})
	if err != nil {
		return nil, err
	}
	return out.Close()
}

func addFile(out *backup.Writer, name, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // it was only read
	info, err := f.Stat()
	if err != nil {
		return err
	}
	return out.Add(name, info.Size(), info.ModTime(), f)
}
