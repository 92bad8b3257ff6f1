package local

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Restore makes a data folder of a backup, durably. dir must be empty or not exist, and is so again after an error.
//
// The files are gathered in a folder inside dir, which may be a volume. While that exists no server starts on dir and no
// other restore does, also if this process is killed.
//
// Errors: Exists if there is something in dir; Corrupt as of backup.Read, or if a server would refuse the data; those of r
// and of the disk.
func Restore(ctx context.Context, r io.Reader, dir string) (*backup.Summary, error) {
	return restorer{sync: (*os.File).Sync}.restore(ctx, r, dir)
}

// restorer holds the one system call of a restore whose effect a test cannot see in the files.
type restorer struct {
	sync func(*os.File) error
}

func (rs restorer) restore(ctx context.Context, r io.Reader, dir string) (sum *backup.Summary, err error) {
	dir = filepath.Clean(dir)
	if err := checkEmpty(dir, ""); err != nil {
		return nil, err
	}
	made := missing(dir)
	defer func() {
		for i := 0; err != nil && i < len(made); i++ {
			_ = os.Remove(made[i]) // only if it is empty
		}
	}()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	stage := filepath.Join(dir, stageName)
	if err := os.Mkdir(stage, 0o700); err != nil {
		return nil, err
	}
	var moved []string
	if sum, err = rs.unpack(ctx, r, stage); err == nil {
		moved, err = rs.moveUp(stage, dir)
	}
	if err != nil {
		// The stage goes last: it keeps a server from starting on a part of the data.
		return nil, errors.Join(err, removeAll(append(moved, stage)))
	}
	err = os.RemoveAll(stage)
	for _, one := range made {
		err = errors.Join(err, rs.syncFolder(filepath.Dir(one)))
	}
	if err := errors.Join(err, rs.syncFolder(dir)); err != nil {
		return nil, errors.Join(err, removeAll(moved))
	}
	return sum, nil
}

func removeAll(paths []string) (err error) {
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// checkEmpty refuses a folder that has more than own, and than a new volume has.
func checkEmpty(dir, own string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		message := "the folder is not empty, and nothing is overwritten: move it away, or use another one"
		switch e.Name() {
		case own, "lost+found":
			continue
		case stageName:
			message = unfinished
		}
		return &queue.Error{Op: "restore", Subject: dir, Kind: queue.KindExists, Message: message}
	}
	return err
}

// missing is dir and the folders above it, as far as they do not exist.
func missing(dir string) []string {
	if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
		return nil
	}
	return append([]string{dir}, missing(filepath.Dir(dir))...)
}

// unpack fills a new folder, and opens it once as a server would.
func (rs restorer) unpack(ctx context.Context, r io.Reader, dir string) (*backup.Summary, error) {
	at := layoutOf(dir)
	if err := os.Mkdir(at.objects, 0o700); err != nil {
		return nil, err
	}
	sum, err := backup.Read(ctx, r, func(name string, _ int64, modified time.Time, content io.Reader) error {
		if name != metaName && name != walName && name != keyName && !strings.HasPrefix(name, objectsName+"/") {
			return backup.Refuse("%q is not a file of a data folder", name)
		}
		return rs.createFile(filepath.Join(dir, name), modified, content)
	})
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(at.meta); err != nil || info.Size() == 0 {
		return nil, backup.Refuse("it has no %s", metaName)
	}
	opened := new(stores)
	if err := errors.Join(opened.open(dir, false), opened.close()); err != nil {
		return nil, err
	}
	return sum, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		return rs.syncFolder(path)
	})
}

func (rs restorer) createFile(path string, modified time.Time, content io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if _, err = io.Copy(f, content); err == nil {
		// Parquet files have no other record of their age.
		err = errors.Join(os.Chtimes(path, modified, modified), rs.sync(f))
	}
	return errors.Join(err, f.Close())
}

// moveUp moves the parts of a data folder to dir. It returns the new paths of those that it has moved, also with an error.
func (rs restorer) moveUp(stage, dir string) (moved []string, _ error) {
	if err := checkEmpty(dir, stageName); err != nil { // hours may have passed
		return nil, err
	}
	parts := []string{objectsName, keyName, metaName}
	if _, err := os.Stat(filepath.Join(stage, walName)); err == nil { // the disk had no room for its checkpoint
		parts = append(parts, walName)
	}
	for _, name := range parts {
		if err := os.Rename(filepath.Join(stage, name), filepath.Join(dir, name)); err != nil {
			return moved, err
		}
		moved = append(moved, filepath.Join(dir, name))
	}
	return moved, rs.syncFolder(dir)
}

func (rs restorer) syncFolder(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(rs.sync(f), f.Close())
}
