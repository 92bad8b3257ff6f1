package boltmeta

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestWaitsForReplacedFile checks that a process which waits for the lock while a repair replaces the file does not write
// to the removed file.
func TestWaitsForReplacedFile(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := openTest(t, Options{})
		ended := make(chan error, 1)
		go func() {
			db, err := openAt(s.path, 10*time.Second, bolt.FreelistMapType)
			if err == nil {
				_ = db.Close()
			}
			ended <- err
		}()
		synctest.Wait() // the goroutine has opened the file, and sleeps between attempts to lock it
		if err := copyFile(s.db, s.path+copySuffix); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(s.path+copySuffix, s.path); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; !queue.Is(err, queue.KindUnavailable) {
			t.Errorf("opening the removed file: %v, want KindUnavailable", err)
		}
	})
}

func TestNotReadyIfFileIsRemovedDuringReopen(t *testing.T) {
	s := openTest(t, Options{ProbeEvery: -1})
	check(t, os.Remove(s.path))
	reopenErr := s.onCommitter(func(*batch) error {
		s.dbMu.Lock()
		defer s.dbMu.Unlock()
		return s.adopt(s.db, nil)
	})
	if err := s.Ready(); reopenErr == nil || !queue.Is(err, queue.KindUnavailable) {
		t.Errorf("Ready returned %v after %v, want KindUnavailable", err, reopenErr)
	}
}
