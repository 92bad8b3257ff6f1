//go:build unix

package backup

import (
	"log/slog"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/membucket"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TestIndexMemory measures the heap that a Shipper keeps for each object. The objects of one second share a bundle.
func TestIndexMemory(t *testing.T) {
	objects := 5000
	if isFull() {
		objects = 50_000
	}
	for _, c := range []struct{ perSecond, maxBytes int }{{100, 80}, {1, 300}} {
		faketime.Test(t, func(t *testing.T) {
			shipper := shipObjects(t, objects, c.perSecond)
			stores, with := shipper.Options, liveHeap()
			runtime.KeepAlive(shipper)
			perObject := (with - liveHeap()) / objects
			runtime.KeepAlive(stores)
			t.Logf("%d objects, %d a second: %d bytes each", objects, c.perSecond, perObject)
			if perObject < 16 || perObject > c.maxBytes {
				t.Errorf("want at least the 16 bytes of an ID, and at most %d", c.maxBytes)
			}
		})
	}
}

// shipObjects returns a closed Shipper.
func shipObjects(t *testing.T, count, perSecond int) *bucketbackup.Shipper {
	dir, tracker, objects := memoryDir(t), bucketbackup.NewTracker(time.Now), memblob.New(nil, time.Now, memblob.Options{})
	records, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{Feed: tracker})
	must(t, err)
	defer func() { must(t, records.Close()) }()
	shipper, err := bucketbackup.Start(bucketbackup.Options{
		Bucket: membucket.New(), Records: records, Objects: objects, Tracker: tracker, Dir: dir, IDs: seed.IDs(t), Logger: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	defer func() { must(t, shipper.Close(t.Context())) }()
	for range count {
		_, err := tracker.Objects(objects).Create(t.Context(), blob.PrefixBatches, []byte("body"))
		must(t, err)
		time.Sleep(time.Second / time.Duration(perSecond))
	}
	return shipper
}

func liveHeap() int {
	time.Sleep(time.Hour) // lets goroutines and timers end
	for range 3 {         // a sync.Pool keeps its owner and its buffers for two collections
		runtime.GC()
	}
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}
