package local

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Backup writes a backup of a data folder that no server is using. It changes nothing in the folder.
//
// Errors are those of Check and of w.
func Backup(ctx context.Context, dir string, w io.Writer) (*BackupSummary, error) {
	opened, err := openExisting(dir, true)
	if err != nil {
		return nil, err
	}
	sum, err := opened.archive(ctx, w, time.Now(), func(out *backup.Writer) error { return opened.exportMeta(ctx, out) })
	return sum, errors.Join(err, opened.close())
}

// exportMeta adds the records of a stopped folder. It copies damaged files as they are, so that fsck can report and repair
// the damage after a restore.
func (s *stores) exportMeta(ctx context.Context, out *backup.Writer) error {
	if len(s.meta.RecoveryReport().Discarded) == 0 {
		file, size, err := s.meta.Export(ctx)
		if err == nil {
			return errors.Join(out.Add(metaName, size, time.Now(), file), file.Close())
		}
		if !queue.Is(err, queue.KindCorrupt) {
			return err
		}
	}
	if err := out.AddFile(metaName, s.paths.meta); err != nil {
		return err
	}
	// Only a crashed server leaves a write-ahead log.
	if err := out.AddFile(walName, filepath.Join(s.paths.dir, walName)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// backup writes a backup of stores that are in use. An object is stored before any record refers to it, and deleted
// after the last such record. Object deletions are suspended before the snapshot is taken, so a listing after the
// snapshot contains every object that the snapshot refers to. The backup is therefore a state that a crash at that
// moment could have left on disk.
func (s *stores) backup(ctx context.Context, w io.Writer) error {
	began := time.Now()
	release, err := s.files.Hold(ctx)
	if err != nil {
		return err
	}
	defer release()
	// The snapshot goes through a file, so that no commit ever waits for w.
	snapshot, err := s.files.CreateTemp()
	if err != nil {
		return err
	}
	defer os.Remove(snapshot.Name()) //nolint:errcheck // otherwise the next start removes it
	defer context.AfterFunc(ctx, func() { _ = snapshot.Close() })()
	err = errors.Join(s.meta.Snapshot(ctx, snapshot), snapshot.Close())
	if queue.Is(err, queue.KindFull) {
		return &queue.Error{
			Op: "back up", Kind: queue.KindFull, Err: err,
			Message: "the server's disk is too full for a copy of meta.db: free some space, or stop the server and use --data",
		}
	}
	if err == nil {
		_, err = s.archive(ctx, w, began, func(out *backup.Writer) error { return out.AddFile(metaName, snapshot.Name()) })
	}
	return err
}

// archive writes the metadata with addMeta, and all objects that exist now.
func (s *stores) archive(ctx context.Context, w io.Writer, began time.Time, addMeta func(*backup.Writer) error) (*BackupSummary, error) {
	objects, err := s.files.Files()
	if err != nil {
		return nil, err
	}
	out, err := backup.NewWriter(ctx, w, began)
	if err != nil {
		return nil, err
	}
	if err := addMeta(out); err != nil {
		return nil, err
	}
	// The key may have been deleted in order to rotate it.
	if err := out.AddFile(keyName, s.paths.key); err != nil && !errors.Is(err, os.ErrNotExist) {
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
