package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Restorer restores both kinds of backup. With the zero value, all topics continue in new segments.
type Restorer struct {
	// Renew says whether the topics continue in new segments.
	Renew Renewal
	// OnRenewed, unless nil, receives the result of that step, after which the restore can still fail. A damaged topic does
	// not fail the restore, and is reported only here.
	OnRenewed func(RenewReport)

	// testSync, unless nil, replaces fsync, because a test cannot see its effect in the files.
	testSync func(path string) error
}

func (rs Restorer) sync(path string) error {
	if rs.testSync != nil {
		return rs.testSync(path)
	}
	return osfile.Sync(path)
}

// Restore creates a data folder from a backup, durably. dir must be empty or absent, and is left that way after an
// error.
//
// The files are staged in a folder inside dir, because dir may be a mount point. While the staging folder exists, even
// after this process was killed, no server and no other restore can start on dir.
//
// Errors are Exists if dir is not empty; Corrupt if the backup is damaged or a server would reject its data; and those
// of r and of the disk.
func (rs Restorer) Restore(ctx context.Context, r io.Reader, dir string) (sum *BackupSummary, err error) {
	err = rs.create(ctx, dir, func(stage string) (err error) {
		sum, err = unpack(ctx, r, stage)
		return err
	})
	if err != nil {
		return nil, err
	}
	return sum, nil
}

// create makes dir a data folder with the files that fill writes into an empty staging folder. fill need not sync them.
func (rs Restorer) create(ctx context.Context, dir string, fill func(stage string) error) (err error) {
	dir = filepath.Clean(dir)
	if err := checkEmpty(dir, ""); err != nil {
		return err
	}
	created := missingFolders(dir)
	defer func() {
		for i := 0; err != nil && i < len(created); i++ {
			_ = os.Remove(created[i]) // only if it is empty
		}
	}()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	stage := filepath.Join(dir, stageName)
	if err := os.Mkdir(stage, 0o700); err != nil {
		return err
	}
	var moved []string
	if err = fill(stage); err == nil {
		err = rs.finish(ctx, stage)
	}
	if err == nil {
		moved, err = rs.moveUp(stage, dir)
	}
	if err != nil {
		// The staging folder is removed last, because it keeps a server from starting on partial data.
		return errors.Join(err, removeAll(append(moved, stage)))
	}
	err = os.RemoveAll(stage)
	for _, folder := range created {
		err = errors.Join(err, rs.sync(filepath.Dir(folder)))
	}
	if err := errors.Join(err, rs.sync(dir)); err != nil {
		return errors.Join(err, removeAll(moved))
	}
	return nil
}

func removeAll(paths []string) (err error) {
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// checkEmpty returns an error if dir contains anything but the entry allowed and the lost+found of a new volume.
func checkEmpty(dir, allowed string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		message := fmt.Sprintf("the folder is not empty (it has %q), and nothing is overwritten: move it away, or use another one, such as a new subfolder", e.Name())
		switch e.Name() {
		case allowed, "lost+found":
			continue
		case stageName:
			message = unfinishedRestore
		}
		return &queue.Error{Op: "restore", Subject: dir, Kind: queue.KindExists, Message: message}
	}
	return err
}

// missingFolders returns those of dir and its ancestors that do not exist, innermost first.
func missingFolders(dir string) []string {
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return nil
	}
	return append([]string{dir}, missingFolders(filepath.Dir(dir))...)
}

// finish opens a staged folder once as a server would, renews its segments, and makes it durable.
func (rs Restorer) finish(ctx context.Context, dir string) error {
	changes := bucketbackup.NewTracker(time.Now)
	opened := &stores{feed: changes}
	var report RenewReport
	err := opened.open(dir, false)
	if err == nil {
		report, err = rs.Renew.apply(ctx, opened)
	}
	if err := errors.Join(err, opened.close()); err != nil {
		return err
	}
	if rs.OnRenewed != nil {
		rs.OnRenewed(report)
	}
	if err := bucketbackup.FinishRestore(dir, changes); err != nil {
		return err
	}
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err := cmp.Or(err, context.Cause(ctx)); err != nil {
			return err
		}
		return rs.sync(path)
	})
}

// unpack extracts a backup file into an empty folder.
func unpack(ctx context.Context, r io.Reader, dir string) (*BackupSummary, error) {
	at := layoutOf(dir)
	if err := os.Mkdir(at.objects, 0o700); err != nil {
		return nil, err
	}
	sum, err := backup.Read(ctx, r, func(name string, _ int64, modified time.Time, content io.Reader) error {
		if name != metaName && name != walName && name != keyName && !strings.HasPrefix(name, objectsName+"/") {
			return backup.Corruptf("%q is not a file of a data folder", name)
		}
		return createFile(filepath.Join(dir, name), modified, content)
	})
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(at.meta); err != nil || info.Size() == 0 {
		return nil, backup.Corruptf("it has no %s", metaName)
	}
	return sum, nil
}

func createFile(path string, modified time.Time, content io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err = io.Copy(f, content); err == nil {
		// Parquet files have no other record of their age.
		err = os.Chtimes(path, modified, modified)
	}
	return errors.Join(err, f.Close())
}

// moveUp moves the parts of a data folder from stage to dir. It returns the new paths of the parts that it moved, even
// with an error.
func (rs Restorer) moveUp(stage, dir string) (moved []string, _ error) {
	if err := checkEmpty(dir, stageName); err != nil { // hours may have passed
		return nil, err
	}
	parts := []string{objectsName, keyName, metaName}
	// The write-ahead log remains if the disk was too full to checkpoint it. Only a restore from a bucket has the others.
	for _, name := range []string{walName, bucketbackup.StateName, bucketbackup.JournalName, copyhold.MarkerName} {
		if _, err := os.Stat(filepath.Join(stage, name)); err == nil {
			parts = append(parts, name)
		}
	}
	for _, name := range parts {
		if err := osfile.Rename(filepath.Join(stage, name), filepath.Join(dir, name)); err != nil {
			return moved, err
		}
		moved = append(moved, filepath.Join(dir, name))
	}
	return moved, rs.sync(dir)
}
