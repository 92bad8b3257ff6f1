//go:build unix

package boltmeta_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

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
		limit.Cur = pages * uint64(os.Getpagesize())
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

// shrinkFull opens a mostly free file when there is no space for a copy.
func shrinkFull(path string) error {
	signal.Ignore(syscall.SIGXFSZ)
	before, err := os.Stat(path)
	if err != nil {
		return err
	}
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	limit.Cur = 1 << 20
	if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	s, err := boltmeta.Open(path, boltmeta.Options{ShrinkAbove: shrinkAbove})
	if err != nil {
		return err
	}
	after, err := os.Stat(path)
	if err != nil || !os.SameFile(before, after) {
		return fmt.Errorf("the file was replaced although there was no space: %w", err)
	}
	if _, err := os.Stat(path + ".new"); err == nil {
		return errors.New("the copy was not removed")
	}
	_, err = s.Get(context.Background(), record.PayloadKey("00000"))
	fmt.Println("unchanged")
	return err
}

func TestShrinkOnFullDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "meta.db")
	mostlyDeleted(t, path, true)
	out, err := child(t.Context(), "shrink-full", path).Output()
	if err != nil || !strings.Contains(string(out), "unchanged") {
		t.Errorf("the child failed with error %v and output %q", err, out)
	}
	s := openShrink(t, path, -1)
	checkKept(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}
