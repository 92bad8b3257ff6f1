package boltmeta

import (
	"os"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestWaitsForReplacedFile checks that a process which waits for the lock while shrink replaces the file does not write
// to the removed file.
func TestWaitsForReplacedFile(t *testing.T) {
	rejected := 0
	for range 5 {
		s := openTest(t, Options{})
		ended := make(chan error)
		go func() {
			db, err := openAt(s.path, 10*time.Second)
			if err == nil {
				err = db.Update(func(tx *bolt.Tx) error { _, err := tx.CreateBucket([]byte("mine")); return err })
				_ = db.Close()
			}
			ended <- err
		}()
		time.Sleep(100 * time.Millisecond) // usually long enough for the goroutine to block on the lock
		if err := copyFile(s.db, s.path+shrinkSuffix); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(s.path+shrinkSuffix, s.path); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if err := <-ended; queue.Is(err, queue.KindUnavailable) {
			rejected++
			continue
		} else if err != nil {
			t.Fatal(err)
		}
		db, err := bolt.Open(s.path, 0o600, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := db.View(func(tx *bolt.Tx) error {
			if tx.Bucket([]byte("mine")) == nil {
				t.Error("the write was lost")
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if rejected == 0 {
		t.Error("no goroutine waited for the lock, so the test proves nothing")
	}
}
