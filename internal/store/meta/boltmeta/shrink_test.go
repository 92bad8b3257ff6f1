package boltmeta_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	shrinkRecords = 2000
	shrinkBytes   = 8000
	shrinkAbove   = 1 << 20
	// One in keepEvery records is kept.
	keepEvery = 10
)

func openShrink(t *testing.T, path string, above int64) *boltmeta.Store {
	t.Helper()
	s, err := boltmeta.Open(path, boltmeta.Options{ShrinkAbove: above, SweepEvery: -1})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// mostlyDeleted creates a file of 16 MB, of which a tenth is in use. Unless closed is set, the file is left as by a
// killed process.
func mostlyDeleted(t *testing.T, path string, closed bool) {
	t.Helper()
	s := openShrink(t, path, -1)
	apply := func(ops []meta.Op) {
		if _, err := s.Transact(t.Context(), ops); err != nil {
			t.Fatal(err)
		}
	}
	for lo := 0; lo < shrinkRecords; lo += 100 {
		var ops []meta.Op
		for i := lo; i < lo+100; i++ {
			ops = append(ops, meta.Put{Record: &record.Payload{ID: fmt.Sprintf("%05d", i), Data: bytes.Repeat([]byte{byte(i)}, shrinkBytes)}, Version: 1})
		}
		apply(ops)
		apply([]meta.Op{meta.Put{Record: &record.Tombstone{Object: fmt.Sprint(lo), Expires: queue.Millis(lo + 1)}, Version: 1}})
	}
	for lo := 0; lo < shrinkRecords; lo += 100 {
		var ops []meta.Op
		for i := lo; i < lo+100; i++ {
			if i%keepEvery != 0 {
				ops = append(ops, meta.Delete{Key: record.PayloadKey(fmt.Sprintf("%05d", i)), Kind: meta.KindPayload})
			}
		}
		apply(ops)
	}
	if !closed {
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := os.WriteFile(path, data, 0o600); err != nil {
				t.Fatal(err)
			}
		}()
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// checkKept checks that the store has exactly the payloads that mostlyDeleted left, and accepts writes.
func checkKept(t *testing.T, s *boltmeta.Store) {
	t.Helper()
	for i := range shrinkRecords {
		p, _, err := meta.Fetch[*record.Payload](t.Context(), s, record.PayloadKey(fmt.Sprintf("%05d", i)))
		kept := i%keepEvery == 0
		if kept && (err != nil || !bytes.Equal(p.Data, bytes.Repeat([]byte{byte(i)}, shrinkBytes))) || !kept && !queue.Is(err, queue.KindNotFound) {
			t.Fatalf("payload %d, kept %v: %v", i, kept, err)
		}
	}
	if _, err := s.Apply(t.Context(), meta.Put{Record: &record.Payload{ID: "later"}, Version: 1}); err != nil {
		t.Fatal(err)
	}
}

func size(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

// TestShrink checks that Open shrinks a mostly free file without losing anything, whether or not it was closed cleanly.
func TestShrink(t *testing.T) {
	for _, closed := range []bool{true, false} {
		path := filepath.Join(t.TempDir(), "meta.db")
		mostlyDeleted(t, path, closed)
		was := size(t, path)
		if was < 10<<20 {
			t.Fatalf("the file has %d bytes only", was)
		}
		s := openShrink(t, path, 1<<30)
		if now := size(t, path); now != was {
			t.Errorf("a file below the bound went from %d to %d bytes", was, now)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = openShrink(t, path, shrinkAbove)
		if now := size(t, path); now > was/2 {
			t.Errorf("closed %v: still %d of %d bytes", closed, now, was)
		}
		checkKept(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s, err := boltmeta.Open(path, boltmeta.Options{SweepEvery: time.Millisecond}) // the expiry index must have survived
		if err != nil {
			t.Fatal(err)
		}
		wait.For(t, "the sweep", func() bool { return s.Stats().Swept >= shrinkRecords/100 })
		if n := s.Stats().Swept; n != shrinkRecords/100 {
			t.Errorf("%d records expired, want %d", n, shrinkRecords/100)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestShrinkIsNotRepeated checks that Open does not copy a file that cannot get smaller.
func TestShrinkIsNotRepeated(t *testing.T) {
	path := filepath.Join(t.TempDir(), "meta.db")
	mostlyDeleted(t, path, true)
	var files [2]os.FileInfo
	for i := range files {
		s := openShrink(t, path, 64<<10)
		files[i], _ = os.Stat(path)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if !os.SameFile(files[0], files[1]) {
		t.Error("a file that has no free pages was copied")
	}
}

// TestKillDuringShrink_Slow kills processes while they shrink a file. The next process must find all records.
func TestKillDuringShrink_Slow(t *testing.T) {
	dir := t.TempDir()
	original := filepath.Join(dir, "original")
	mostlyDeleted(t, original, true)
	data, err := os.ReadFile(original)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "meta.db")
	halfway := 0
	for round := range 12 {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := child(t.Context(), "shrink", path)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		// The copy takes a few milliseconds once it has appeared.
		for deadline := time.Now().Add(wait.Limit); time.Now().Before(deadline); time.Sleep(100 * time.Microsecond) {
			if _, err := os.Stat(path + ".new"); err == nil || size(t, path) < int64(len(data)) {
				break
			}
		}
		time.Sleep(time.Duration(round) * time.Millisecond)
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // the child was killed, so an error is expected
		if _, err := os.Stat(path + ".new"); err == nil {
			halfway++
		}
		s := openShrink(t, path, shrinkAbove)
		checkKept(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(path + ".new"); err == nil {
			t.Error("the copy of a killed process was not removed")
		}
	}
	if halfway == 0 {
		t.Error("no process was killed during its copy, so the test proves nothing")
	}
}
