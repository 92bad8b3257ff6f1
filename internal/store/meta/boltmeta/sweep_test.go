package boltmeta

import (
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// TestSweepKeepsPayloadsOfEarlierVersions covers files of earlier versions, which put payload records and their
// releases into the expiry index. The sweep must remove those entries, keep the records, and still reach the records
// that expire later.
func TestSweepKeepsPayloadsOfEarlierVersions(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		path, now := filepath.Join(t.TempDir(), "meta.db"), queue.MillisOf(time.Now())
		id := record.ExpiringPayloadID(now, time.Hour, "rest")
		kept := []meta.Expiring{&record.Payload{ID: id, Data: []byte{1}}, &record.ObjectRelease{Run: record.Run{Object: id, Inline: true, Count: 1, Total: 2}}}
		attempt := &record.Attempt{Topic: "t", Token: "later", Expires: record.PayloadExpires(id) + 1}
		serve := func(work func(*Store)) {
			s, err := Open(path, Options{SweepEvery: time.Hour})
			if err != nil {
				t.Fatal(err)
			}
			work(s)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
		}
		editIndex := func(edit func(*bolt.Bucket) error) {
			db, err := bolt.Open(path, 0o600, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = db.Close() }()
			if err := db.Update(func(tx *bolt.Tx) error { return edit(tx.Bucket([]byte(bucketExpiry))) }); err != nil {
				t.Fatal(err)
			}
		}
		serve(func(s *Store) {
			for _, r := range append(kept, attempt) {
				must(t, s, meta.Put{Record: r, Version: 1})
			}
		})
		for _, r := range kept {
			editIndex(func(index *bolt.Bucket) error {
				return index.Put([]byte(expiryKey(r.ExpiresAt(), r.Key())[1:]), []byte{})
			})
		}
		serve(func(s *Store) {
			time.Sleep(5 * time.Hour)
			synctest.Wait()
			for _, r := range kept {
				if _, err := s.Get(t.Context(), r.Key()); err != nil {
					t.Errorf("%s: %v", r.Key(), err)
				}
			}
			if _, err := s.Get(t.Context(), attempt.Key()); !queue.Is(err, queue.KindNotFound) {
				t.Errorf("the expired attempt: %v, want KindNotFound", err)
			}
		})
		editIndex(func(index *bolt.Bucket) error {
			if key, _ := index.Cursor().First(); key != nil {
				t.Errorf("the index still has %q", key)
			}
			return nil
		})
	})
}

// TestSweepFollowsALaterExpiry covers the dedup record of a delayed message, which earlier versions put into the expiry index
// at the end of its window.
func TestSweepFollowsALaterExpiry(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		path, now := filepath.Join(t.TempDir(), "meta.db"), queue.MillisOf(time.Now())
		rec := &record.Dedup{Topic: "t", Hash: "00", Entry: "e", Visible: now.Add(3 * time.Hour), Commit: record.DedupCommit{Until: now}}
		open := func() *Store {
			s, err := Open(path, Options{SweepEvery: time.Hour})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		s := open()
		must(t, s, meta.Put{Record: rec, Version: 1})
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		db, err := bolt.Open(path, 0o600, nil)
		if err != nil {
			t.Fatal(err)
		}
		err = db.Update(func(tx *bolt.Tx) error {
			index := tx.Bucket([]byte(bucketExpiry))
			return errors.Join(
				index.Delete([]byte(expiryKey(rec.ExpiresAt(), rec.Key())[1:])), index.Put([]byte(expiryKey(rec.Commit.Expires(), rec.Key())[1:]), []byte{}))
		})
		if err := errors.Join(err, db.Close()); err != nil {
			t.Fatal(err)
		}

		s = open()
		defer func() { _ = s.Close() }()
		for _, wantGone := range []bool{false, true} {
			time.Sleep(150 * time.Minute)
			synctest.Wait()
			if _, err := s.Get(t.Context(), rec.Key()); queue.Is(err, queue.KindNotFound) != wantGone {
				t.Errorf("Get: %v, want gone=%v", err, wantGone)
			}
		}
	})
}
