package boltmeta

import (
	"errors"
	"fmt"
	"io/fs"
	"runtime/debug"
	"syscall"

	berrors "go.etcd.io/bbolt/errors"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// guarded runs fn, which reads the mapped file, and turns panics into KindCorrupt. They come from bbolt's assertions
// about damaged pages, and from memory faults such as a page past the end of a truncated file. panicked distinguishes
// them from errors that fn returned.
func guarded(op string, fn func() error) (panicked bool, err error) {
	old := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(old)
	defer func() {
		if p := recover(); p != nil {
			panicked = true
			err = &queue.Error{Op: op, Kind: queue.KindCorrupt, Message: "the file is damaged", Err: fmt.Errorf("%v", p)}
		}
	}()
	return false, fn()
}

// translate assigns a kind to an error from bbolt or the operating system. An error that has a kind is returned
// unchanged.
func translate(op, path string, err error) error {
	if err == nil {
		return nil
	}
	if _, own := errors.AsType[*queue.Error](err); own {
		return err
	}
	e := &queue.Error{Op: op, Subject: path, Kind: queue.KindUnavailable, Err: err}
	switch {
	case isFull(err):
		e.Kind, e.Message = queue.KindFull, "the disk is full"
	case errors.Is(err, berrors.ErrTimeout):
		e.Message = "another process has the store open"
	case errors.Is(err, berrors.ErrInvalid), errors.Is(err, berrors.ErrVersionMismatch), errors.Is(err, berrors.ErrChecksum):
		e.Kind, e.Message = queue.KindCorrupt, "not a store, or damaged"
	case isNotWritable(err):
		e.Message = "the file or its folder is not writable"
	}
	return e
}

// openError returns the error for a failed Open. A file that is not writable from the start is a mistake in the setup,
// and KindDenied. Later it is an outage of the disk, and KindUnavailable, so that clients retry.
func openError(err error) error {
	e, ok := errors.AsType[*queue.Error](err)
	if !ok || e.Kind != queue.KindUnavailable || !isNotWritable(err) {
		return err
	}
	denied := *e
	denied.Kind = queue.KindDenied
	return &denied
}

func isNotWritable(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
}

func isFull(err error) bool { return osfile.IsFull(err) || errors.Is(err, berrors.ErrMaxSizeReached) }
