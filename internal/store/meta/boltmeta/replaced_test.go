package boltmeta

import (
	"os"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestWaitsForReplacedFile: who waits for the lock of a file that is replaced meanwhile, as by shrink, does not write to the one that
// is gone.
func TestWaitsForReplacedFile(t *testing.T) {
	refused := 0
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
		time.Sleep(100 * time.Millisecond) // mostly it waits by then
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
			refused++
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
				t.Error("what was written is lost")
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if err := db.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if refused == 0 {
		t.Error("nobody waited: the test shows nothing")
	}
}
