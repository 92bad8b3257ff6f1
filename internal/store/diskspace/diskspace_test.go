package diskspace_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const mb = 1 << 20

func volume(dir string, total, free, reserve int64) *diskspace.Volume {
	return diskspace.New(dir, diskspace.Options{Reserve: reserve, Measure: func(string) (int64, int64, error) { return total, free, nil }})
}

func TestReserveAndState(t *testing.T) {
	empty, filled := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(filled, "file"), seed.Bytes(t, 9*mb), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		volume      *diskspace.Volume
		reserve     int64
		short, full bool
	}{
		"a small volume":                     {volume(empty, 25*mb, 20*mb, 0), 5 * mb, false, false},
		"a large disk that others fill":      {volume(empty, 1e12, 1e9, 0), 256 * mb, false, false},
		"less than two reserves":             {volume(empty, 1e12, 500*mb, 0), 256 * mb, true, false},
		"the folder has most of its space":   {volume(filled, 20*mb, 3*mb, mb), mb, true, false},
		"the same space beside other's data": {volume(empty, 20*mb, 3*mb, mb), mb, false, false},
		"only the reserve":                   {volume(empty, 25*mb, 5*mb, 0), 5 * mb, true, true},
		"no reserve":                         {volume(empty, 25*mb, 0, -1), 0, true, true},
		"an unknown size":                    {volume(empty, 0, 0, 0), 0, false, false},
		"no data folder":                     {nil, 0, false, false},
	} {
		if u := c.volume.Usage(); u.Reserve != c.reserve || u.Full() != c.full || c.volume.Short() != c.short {
			t.Errorf("%s: got %+v, short %t, full %t, want %+v", name, u, c.volume.Short(), u.Full(), c)
		}
	}
}

func TestWritesInProgressCountAgainstTheReserve(t *testing.T) {
	v := volume("", 100*mb, 25*mb, 0)
	if err := v.Acquire(3 * mb); err != nil {
		t.Fatal(err)
	}
	if err := v.Acquire(3 * mb); !queue.Is(err, queue.KindFull) || !queue.Retryable(err) || v.Refusals() != 1 {
		t.Errorf("got %v, want a counted, retryable refusal", err)
	}
	v.Release(3 * mb)
	if err := errors.Join(v.Acquire(3*mb), v.AcquireForCopy(11*mb)); err != nil {
		t.Error(err)
	}
	if v.AcquireForCopy(mb) == nil {
		t.Error("a copy may use more than half of the reserve")
	}
}

func TestAFastWriterStopsAtTheReserve(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		free, calls := int64(10_000*mb), 0
		v := diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { calls++; return 10_000 * mb, free, nil }})
		for v.Acquire(mb) == nil {
			free -= mb
			v.Release(mb)
		}
		if free != 257*mb || calls > 300 {
			t.Errorf("stopped at %d MiB after %d measurements, want 257 MiB and few measurements far from the reserve", free/mb, calls)
		}
	})
}

func TestUploadsLeaveTheReserve(t *testing.T) {
	objects := volume("", 100*mb, 22*mb, 0).GuardUploads(memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)}))
	put := func(name string, declared, sent int64) error {
		_, err := objects.Put(t.Context(), blob.PrefixUploads+name, bytes.NewReader(make([]byte, sent)), blob.Expected{Size: declared})
		return err
	}
	if put("broken", mb, 10) == nil {
		t.Error("a short upload succeeded")
	}
	if err := errors.Join(put("a", mb, mb), put("b", mb, mb)); err != nil {
		t.Errorf("earlier uploads still count: %v", err)
	}
	if err := put("large", 2*mb, 2*mb); !queue.Is(err, queue.KindFull) {
		t.Errorf("got %v, want a refusal", err)
	}
	objects = (*diskspace.Volume)(nil).GuardUploads(memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)}))
	if err := put("large", 2*mb, 2*mb); err != nil {
		t.Errorf("without a data folder: %v", err)
	}
}

func TestMultipartUploadsLeaveTheReserve(t *testing.T) {
	free := int64(22 * mb)
	v := diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { return 100 * mb, free, nil }})
	inner := memblob.New(t, time.Now, memblob.Options{IDs: seed.IDs(t)})
	objects := v.GuardUploads(inner)
	if _, err := objects.StartMultipart(t.Context(), "uploads/large", 2*mb, ""); !queue.Is(err, queue.KindFull) {
		t.Errorf("got %v, want a refusal of the start", err)
	}
	// Neither a start nor a broken or stored part may still count afterwards.
	a, b := blobtest.StartUpload(t, objects, "uploads/a", mb), blobtest.StartUpload(t, objects, "uploads/b", mb)
	if a.PutFrom(objects, 1, bytes.NewReader(a.Data[:10])) == nil {
		t.Error("a short part succeeded")
	}
	a.MustPut(t, objects, 1)
	b.MustPut(t, objects, 1)
	free = 0
	if err := b.Put(objects, 1); !queue.Is(err, queue.KindFull) {
		t.Errorf("got %v, want a refusal of the part", err)
	}
	a.MustComplete(t, objects)
	if err := objects.AbortMultipart(t.Context(), b.Multipart); err != nil || inner.Multiparts() != 0 {
		t.Errorf("got %v, and %d uploads in progress", err, inner.Multiparts())
	}
}

func TestMeasure(t *testing.T) {
	if total, free, err := diskspace.Measure(t.TempDir()); err != nil || free <= 0 || total < free {
		t.Errorf("got %d of %d bytes free, %v", free, total, err)
	}
}

func TestShortageOutlastsTheFirstFreedBytesAndARestart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		dir, free := t.TempDir(), int64(0)
		start := func() *diskspace.Volume {
			return diskspace.New(dir, diskspace.Options{
				Marker: filepath.Join(dir, "marker"), Measure: func(string) (int64, int64, error) { return 100 * mb, free, nil },
			})
		}
		v := start()
		v.RecentlyShort()
		free = 100 * mb
		for _, want := range []bool{true, false} {
			time.Sleep(time.Minute)
			if got, restarted := v.RecentlyShort(), start().RecentlyShort(); got != want || restarted != want || v.Short() {
				t.Errorf("got %t, and %t after a restart, want %t", got, restarted, want)
			}
		}
	})
}
