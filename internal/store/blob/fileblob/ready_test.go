package fileblob

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// failIn injects a fault into each call of one kind on the files below a folder.
func failIn(d *memDisk, dir, failingOp string, kind faultKind) {
	d.setFault(func(op, name string) faultKind {
		if op == failingOp && strings.HasPrefix(name, dir+"/") {
			return kind
		}
		return faultNone
	})
}

func TestNotReadyWhileDiskRejectsWrites(t *testing.T) {
	for name, tc := range map[string]struct {
		dir, op string
		size    int
	}{
		"a pack cannot be created":         {packsDir, "create", 1},
		"a pack cannot be synced":          {packsDir, "sync", 1},
		"an object file cannot be written": {tmpDir, "write", minPackBytes},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				d := newMemDisk()
				s := openMem(t, d)
				failIn(d, tc.dir, tc.op, faultBefore)
				if _, err := s.Create(t.Context(), blob.PrefixBatches, make([]byte, tc.size)); !queue.Retryable(err) {
					t.Errorf("got %v, want a retryable error", err)
				}
				for range 2 {
					if err := s.Ready(); !queue.Is(err, queue.KindUnavailable) {
						t.Errorf("Ready returned %v, want KindUnavailable", err)
					}
					time.Sleep(probeInterval)
				}
				d.setFault(nil)
				if err := s.Ready(); err != nil {
					t.Errorf("after the repair, without a write: %v", err)
				}
				if n := d.count(packsDir) + d.count(objectsDir) + d.count(tmpDir); n != 0 {
					t.Errorf("%d files are left", n)
				}
				d.setHook(func(op string) { t.Errorf("a healthy store called %s in Ready", op) })
				if err := s.Ready(); err != nil {
					t.Error(err)
				}
				d.setHook(nil)
			})
		})
	}
}

func TestReadyOnFullDisk(t *testing.T) {
	d := newMemDisk()
	s := openMem(t, d)
	for _, kind := range []faultKind{faultBefore, faultFullBefore} { // the first error makes Ready probe the full disk
		failIn(d, tmpDir, "write", kind)
		if _, err := s.Put(t.Context(), "uploads/a", strings.NewReader("x"), blob.Expected{Size: 1}); err == nil {
			t.Fatal("the put succeeded")
		}
	}
	if err, full := s.Ready(), s.Stats().DiskFull; err != nil || full != 1 {
		t.Errorf("Ready returned %v with %d writes counted as DiskFull, want nil and 1", err, full)
	}
}
