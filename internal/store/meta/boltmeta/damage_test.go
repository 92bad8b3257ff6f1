package boltmeta

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// sample returns a file with a few hundred records. If closed is set, the file includes its free list.
func sample(t *testing.T, closed bool) []byte {
	t.Helper()
	s := openTest(t, Options{})
	for i := range 20 {
		var ops []meta.Op
		for j := range 20 {
			ops = append(ops, meta.Put{Record: &record.Name{Name: fmt.Sprintf("n%d.%d", i, j), Link: "some.other.name"}, Version: 1})
		}
		ops = append(ops, meta.Put{Record: &record.Payload{ID: fmt.Sprint(i), Data: make([]byte, 6000)}, Version: 1})
		if _, err := s.Transact(t.Context(), ops); err != nil {
			t.Fatal(err)
		}
	}
	if closed {
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	data, err := os.ReadFile(s.path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// TestDamagedFiles_Slow corrupts files at random and then uses them. Nothing may panic, errors must be KindCorrupt, and a
// successful read must return what was written.
func TestDamagedFiles_Slow(t *testing.T) {
	for _, closed := range []bool{true, false} {
		whole := sample(t, closed)
		rng := seed.Rand(t)
		for round := range 24 {
			data := append([]byte(nil), whole...)
			switch round % 4 {
			case 0:
				data = data[:rng.IntN(len(data))]
			case 1:
				data[rng.IntN(len(data))] ^= 1 << rng.IntN(8)
			case 2: // the header or an element of a page
				at := rng.IntN(len(data)/4096)*4096 + rng.IntN(64)
				data[at] ^= byte(1 + rng.IntN(255))
			case 3:
				page := data[rng.IntN(len(data)/4096)*4096:][:4096]
				for i := range page {
					page[i] = byte(rng.Uint32())
				}
			}
			t.Run(fmt.Sprintf("closed %v/round %d", closed, round), func(t *testing.T) { useDamaged(t, data) })
		}
	}
}

func useDamaged(t *testing.T, data []byte) {
	path := filepath.Join(t.TempDir(), "meta.db")
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	bad := func(err error) bool {
		if err != nil && !queue.Is(err, queue.KindCorrupt) && !queue.Is(err, queue.KindNotFound) {
			t.Errorf("got %v", err)
		}
		return err != nil
	}
	s, err := Open(path, Options{})
	if bad(err) {
		return
	}
	defer func() { _ = s.Close() }()
	for i := range 20 {
		item, err := s.Get(t.Context(), record.NameKey(fmt.Sprintf("n%d.%d", i, i)))
		if !bad(err) && item.Record.(*record.Name).Link != "some.other.name" {
			t.Errorf("read the wrong record: %+v", item.Record)
		}
		_, err = s.Get(t.Context(), record.PayloadKey(fmt.Sprint(i)))
		bad(err)
		if i%7 == 0 {
			_, err = s.Apply(t.Context(), meta.Put{Record: &record.Payload{ID: fmt.Sprint(i), Data: make([]byte, 5000)}, Version: 2})
			bad(err)
		}
	}
	_, err = s.Query(t.Context(), meta.Range{PK: record.NamespacePK, Limit: 1000})
	bad(err)
}

// TestVerifyAcceptsWhatBoltWrites checks that verifyFile accepts a file that passes bbolt's own check.
func TestVerifyAcceptsWhatBoltWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "meta.db")
	if err := os.WriteFile(path, sample(t, false), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := verifyFile(path, 0); err != nil {
		t.Error(err)
	}
	db, err := bolt.Open(path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close() }()
	err = db.View(func(tx *bolt.Tx) error {
		for err := range tx.Check() {
			t.Error(err)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

func TestInvalidMetaPageIsReported(t *testing.T) {
	s := openTest(t, Options{})
	must(t, s, topic(1))
	must(t, s, topic(2))
	whole, err := os.ReadFile(s.path)
	check(t, err)
	var epochs []queue.Epoch
	for page := range 2 {
		data, path := slices.Clone(whole), filepath.Join(t.TempDir(), "meta.db")
		data[page*s.db.Info().PageSize+pageHeader+16] ^= 1
		check(t, os.WriteFile(path, data, 0o600))
		after := reopened(t, path, Options{})
		if got := after.RecoveryReport().Discarded; len(got) != 1 || got[0].File != path {
			t.Errorf("page %d: Open has reported %v", page, got)
		}
		epochs = append(epochs, epochOf(t, after))
	}
	slices.Sort(epochs)
	if !slices.Equal(epochs, []queue.Epoch{1, 2}) {
		t.Errorf("got epochs %v: one of the pages should have had the last commit", epochs)
	}
}

// A flipped bit moves the key of the fourth of five names elsewhere in the order of keys.
func TestDamagedKeyIsReportedAndRepaired(t *testing.T) {
	s := openTest(t, Options{})
	var ops []meta.Op
	for i := range 5 {
		ops = append(ops, meta.Put{Record: &record.Name{Name: fmt.Sprint("name", i), Link: "other"}, Version: 1})
	}
	_, err := s.Transact(t.Context(), ops)
	check(t, errors.Join(err, s.Close()))
	whole, err := os.ReadFile(s.path)
	check(t, err)
	key := record.NameKey("name3")
	for name, stored := range map[string]string{
		"later partition": "o\x00name3", "earlier partition": "l\x00name3", "separator": "n\x01name3", "key of another record": "n\x00name1",
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "meta.db")
			check(t, os.WriteFile(path, bytes.ReplaceAll(whole, []byte("n\x00name3"), []byte(stored)), 0o600))
			list := func(s *Store) (damaged []meta.Key) {
				page, err := s.Query(t.Context(), meta.Range{PK: key.PK, Limit: 10, IncludeDamaged: true})
				if err != nil || len(page.Items) != 5 {
					t.Fatalf("got %d items and error %v, want 5 items", len(page.Items), err)
				}
				for _, item := range page.Items {
					if d, ok := item.Record.(*meta.Damaged); ok && d.Cause == meta.CauseKey {
						damaged = append(damaged, d.At)
					}
				}
				return damaged
			}
			damagedData, err := os.ReadFile(path)
			check(t, err)
			damaged := reopened(t, path, Options{ReadOnly: true})
			for _, op := range ops {
				if _, err := damaged.Get(t.Context(), op.Target()); err != nil && !queue.Is(err, queue.KindCorrupt) {
					t.Errorf("a record that the search misses must not count as absent: %v", err)
				}
			}
			if got := list(damaged); !slices.Equal(got, []meta.Key{key}) {
				t.Errorf("damaged: %v, want %s", got, key)
			}
			check(t, damaged.Close())
			repaired := reopened(t, path, Options{RepairKeys: true})
			if got := repaired.RecoveryReport().RepairedKeys; !slices.Equal(got, []meta.Key{key}) || len(list(repaired)) > 0 {
				t.Errorf("repaired: %v, still damaged: %v", got, list(repaired))
			}
			check(t, repaired.Close())

			// A running store repairs the key before the first write after a read has found it.
			check(t, os.WriteFile(path, damagedData, 0o600))
			running := reopened(t, path, Options{})
			list(running)
			var deletes []meta.Op
			for _, op := range ops {
				deletes = append(deletes, meta.Delete{Key: op.Target(), If: meta.At(1)})
			}
			_, err = running.Transact(t.Context(), deletes)
			if left := scanAll(t, running, 10); err != nil || len(left) > 0 {
				t.Errorf("deleting all records has left %v, with error %v", left, err)
			}
		})
	}
}
