//go:build unix

package boltmeta_test

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// createOnFullDisk opens a new file when there is space for only some of its first pages, or none.
func createOnFullDisk(path string) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	was := limit.Cur
	for pages := range uint64(4) {
		limit.Cur = pages * boltmeta.DefaultPageSize
		if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
			return err
		}
		if s, err := boltmeta.Open(path, boltmeta.Options{}); !queue.Is(err, queue.KindFull) {
			return fmt.Errorf("space for %d pages: %v, %w, want storage full", pages, s, err)
		}
	}
	limit.Cur = was
	return syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit)
}

// fillUp writes until the file cannot grow, then lifts the limit and continues. A file size limit simulates the full
// disk.
func fillUp(path string) error {
	signal.Ignore(syscall.SIGXFSZ)
	if err := createOnFullDisk(path); err != nil {
		return err
	}
	s, err := boltmeta.Open(path, boltmeta.Options{})
	if err != nil {
		return err
	}
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	was := limit.Cur
	limit.Cur = 1 << 20
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	ctx := context.Background()
	put := func(n int) error {
		_, err := s.Apply(ctx, meta.Put{Record: &record.Payload{ID: fmt.Sprint(n), Data: make([]byte, 8000)}, If: meta.Absent(), Version: 1})
		return err
	}
	n := 0
	for ; err == nil && n < 10_000; n++ {
		err = put(n)
	}
	n-- // the last put failed
	if !queue.Is(err, queue.KindFull) {
		return fmt.Errorf("after %d puts: %w, want storage full", n, err)
	}
	if _, err := s.Get(ctx, record.PayloadKey(fmt.Sprint(n-1))); err != nil {
		return fmt.Errorf("read on a full disk: %w", err)
	}
	if _, err := s.Get(ctx, record.PayloadKey(fmt.Sprint(n))); !queue.Is(err, queue.KindNotFound) {
		return fmt.Errorf("read of the rejected payload: %w", err)
	}
	limit.Cur = was
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	wait.Until(func() bool { // the store pauses after a failed commit
		err = put(n)
		return !queue.Is(err, queue.KindFull)
	})
	if err != nil {
		return fmt.Errorf("put after space came back: %w", err)
	}
	if err := s.Close(); err != nil {
		return err
	}
	if s, err = boltmeta.Open(path, boltmeta.Options{}); err != nil {
		return err
	}
	for i := range n + 1 {
		if _, err := s.Get(ctx, record.PayloadKey(fmt.Sprint(i))); err != nil {
			return fmt.Errorf("payload %d of %d: %w", i, n, err)
		}
	}
	fmt.Println("recovered after", n)
	return s.Close()
}

func TestDiskFull(t *testing.T) {
	out, err := child(t.Context(), "full", filepath.Join(t.TempDir(), "meta.db")).Output()
	if err != nil || !strings.Contains(string(out), "recovered after") {
		t.Errorf("the child failed with error %v and output %q", err, out)
	}
}

// drainFullDisk confines a file to the disk blocks that it has, and uses it until it has shrunk.
func drainFullDisk(path string) error {
	signal.Ignore(syscall.SIGXFSZ)
	ctx, dir := context.Background(), filepath.Dir(path)
	opts := boltmeta.Options{Slack: 1, Disk: diskspace.New(dir, diskspace.Options{Reserve: 1 << 60})}
	s, err := boltmeta.Open(path, opts)
	if err != nil {
		return err
	}
	stored := 0
	send := func() error {
		var ops []meta.Op
		for i := range 20 {
			ops = append(ops, meta.Put{Record: &record.Payload{ID: fmt.Sprintf("%05d", stored+i), Data: make([]byte, 7000)}, Version: 1})
		}
		_, err := s.Transact(ctx, ops)
		if err == nil {
			stored += len(ops)
		}
		return err
	}
	for stored < 800 && err == nil {
		err = send()
	}
	full := diskspace.Allocated(dir)
	if err := errors.Join(err, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: uint64(full), Max: uint64(full)})); err != nil {
		return err
	}
	for err == nil {
		err = send()
	}
	if !queue.Is(err, queue.KindFull) {
		return fmt.Errorf("send: %w, want storage full", err)
	}
	if _, err := s.Apply(ctx, meta.Put{Record: &record.Tombstone{Object: "o", Expires: 1}, Version: 1}); err != nil {
		return fmt.Errorf("a write of the compactor: %w", err)
	}
	// Together these deletions rewrite every page.
	deletions := make(chan error)
	for first := 0; first < stored; first += 20 {
		go func() {
			var ops []meta.Op
			for i := first; i < first+20; i += 2 {
				ops = append(ops, meta.Delete{Key: record.PayloadKey(fmt.Sprintf("%05d", i)), Kind: meta.KindPayload})
			}
			_, err := s.Transact(ctx, ops)
			deletions <- err
		}()
	}
	for range stored / 20 {
		if err := <-deletions; err != nil {
			return fmt.Errorf("delete: %w", err)
		}
	}
	if err := s.Close(); err != nil {
		return err
	}
	if s, err = boltmeta.Open(path, opts); err != nil {
		return err
	}
	wait.Until(func() bool { return s.Stats().FileBytes < full*3/4 })
	if size := s.Stats().FileBytes; size >= full*3/4 {
		return fmt.Errorf("the file still has %d of %d bytes", size, full)
	}
	return errors.Join(send(), s.Close())
}

func TestShrinkOnFullDisk(t *testing.T) {
	if out, err := child(t.Context(), "drain", filepath.Join(t.TempDir(), "meta.db")).Output(); err != nil {
		t.Errorf("the child failed with error %v and output %q", err, out)
	}
}
