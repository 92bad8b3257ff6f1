package fileblob

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// disk is the file system under the store's folder. It is an interface so that tests can fail any call, or discard
// unsynced data as a power failure does. Names are relative and use "/".
type disk interface {
	// Open opens a file for reading and writing; with create it must not exist before.
	Open(name string, create bool) (file, error)
	// Link creates name as a hard link to old. It fails atomically with fs.ErrExist if name exists.
	Link(old, name string) error
	// Remove removes a file or an empty folder.
	Remove(name string) error
	// Mkdir creates a folder. It is not an error if the folder exists.
	Mkdir(name string) error
	// SyncDir makes the names in a folder durable.
	SyncDir(name string) error
	// ReadDir returns the names in a folder, in no particular order.
	ReadDir(name string) ([]string, error)
	// InPlace reports whether name is still the path of the open file f. Writes to a file that was moved or removed,
	// alone or with its folder, would be lost at the next start.
	InPlace(name string, f file) (bool, error)
}

// file is an open file. ReadAt and WriteAt are safe for concurrent use.
type file interface {
	io.ReaderAt
	io.WriterAt
	// WriteVec writes bufs consecutively, starting at off, in as few system calls as possible.
	WriteVec(bufs [][]byte, off int64) error
	Truncate(size int64) error
	// Sync makes content and size durable. Each handle reports a failed write-back on its own.
	Sync() error
	Stat() (size int64, modified time.Time, err error)
	Close() error
}

const (
	filePerm = 0o600
	dirPerm  = 0o700
)

type osDisk struct{ root string }

func (d osDisk) path(name string) string { return filepath.Join(d.root, filepath.FromSlash(name)) }

func (d osDisk) Open(name string, create bool) (file, error) {
	flag := os.O_RDWR
	if create {
		flag |= os.O_CREATE | os.O_EXCL
	}
	f, err := os.OpenFile(d.path(name), flag, filePerm)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (d osDisk) Link(old, name string) error { return osfile.Link(d.path(old), d.path(name)) }
func (d osDisk) Remove(name string) error    { return os.Remove(d.path(name)) }

func (d osDisk) Mkdir(name string) error {
	if err := os.Mkdir(d.path(name), dirPerm); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

func (d osDisk) SyncDir(name string) error { return osfile.Sync(d.path(name)) }

func (d osDisk) ReadDir(name string) ([]string, error) {
	f, err := os.Open(d.path(name))
	if err != nil {
		return nil, err
	}
	names, err := f.Readdirnames(-1)
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	return names, err
}

func (d osDisk) InPlace(name string, f file) (bool, error) {
	at, err := os.Stat(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	own, ok := f.(osFile)
	if err != nil || !ok {
		return false, err
	}
	open, err := own.File.Stat()
	return err == nil && os.SameFile(at, open), err
}

type osFile struct{ *os.File }

func (f osFile) Sync() error { return osfile.SyncData(f.File) }

func (f osFile) WriteVec(bufs [][]byte, off int64) error { return writeVec(f.File, bufs, off) }

func (f osFile) Stat() (size int64, modified time.Time, err error) {
	info, err := f.File.Stat()
	if err != nil {
		return 0, modified, err
	}
	return info.Size(), info.ModTime(), nil
}

// writeEach is WriteVec for systems without a vectored write.
func writeEach(f io.WriterAt, bufs [][]byte, off int64) error {
	for _, b := range bufs {
		n, err := f.WriteAt(b, off)
		if err != nil {
			return err
		}
		off += int64(n)
	}
	return nil
}

// ioError translates a file error that left nothing changed.
func ioError(op, subject string, err error) error {
	kind := queue.KindUnavailable
	message := ""
	switch {
	case osfile.IsFull(err):
		kind, message = queue.KindFull, "the disk is full"
	case errors.Is(err, osfile.ErrNoHardLinks):
		message = "the data folder's volume has no hard links"
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
		message = "the process has too many open files; raise its limit (ulimit -n)"
	case errors.Is(err, syscall.EROFS), errors.Is(err, fs.ErrPermission):
		message = "the folder cannot be written or read by this user"
	}
	return &queue.Error{Op: op, Subject: subject, Kind: kind, Message: message, Err: err}
}

// unknownOutcome returns the error for a write whose sync failed, so that its bytes may or may not be on disk.
func unknownOutcome(op, subject string, err error) error {
	return &queue.Error{
		Op: op, Subject: subject, Kind: queue.KindOutcomeUnknown,
		Message: "the disk did not confirm the write", Err: err,
	}
}

func corrupt(op, subject, message string, err error) error {
	return &queue.Error{Op: op, Subject: subject, Kind: queue.KindCorrupt, Message: message, Err: err}
}

func isShortRead(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
