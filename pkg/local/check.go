package local

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Check checks the data folder of a server that is not running (internal/jobs/fsck). Without o.Repair nothing in it is changed.
//
// Errors: NotFound if there is none; Unavailable if a server has it; Corrupt if a server would refuse it.
func Check(ctx context.Context, dir string, o fsck.Options, sink fsck.Sink) (sum *fsck.Summary, err error) {
	opened, err := openUsed(dir, !o.Repair)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, opened.close()) }()
	swept, err := record.FindSweptUntil(ctx, opened.meta, queue.MillisOf(time.Now()))
	if err != nil {
		return nil, err
	}
	system := system.New(system.Deps{Meta: opened.meta, Blob: opened.files, PayloadsSweptUntil: swept})
	return system.Check(ctx, opened.meta, fileIn(dir), o, sink)
}

// openUsed opens a data folder, and makes none.
func openUsed(dir string, readOnly bool) (*stores, error) {
	at := layoutOf(dir)
	if err := at.checkUsed(); err != nil {
		return nil, err
	}
	if _, err := os.Stat(at.meta); err != nil {
		return nil, &queue.Error{Op: "open data folder", Subject: dir, Kind: queue.KindNotFound, Message: "no server has stored anything there", Err: err}
	}
	opened := new(stores)
	if err := opened.open(dir, readOnly); err != nil {
		return nil, errors.Join(err, opened.close())
	}
	return opened, nil
}

// fileIn says where in a data folder an object lies.
func fileIn(dir string) func(key string) string {
	return func(key string) string { return filepath.Join(layoutOf(dir).objects, fileblob.File(key)) }
}

func absolute(dir string) string {
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return dir
}
