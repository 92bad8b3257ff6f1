package boltmeta_test

import (
	"math"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/metatest"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestConformance(t *testing.T) { conform(t, math.MaxInt) }

func TestConformanceWithWAL(t *testing.T) { conform(t, 1) }

func conform(t *testing.T, walAfter int) {
	paths := make(map[meta.Store]string) // the suite's tests do not run in parallel
	var now atomic.Int64
	clock := func() time.Time { return time.UnixMilli(now.Load()) }
	open := func(t *testing.T, path string) meta.Store {
		s, err := boltmeta.Open(path, boltmeta.Options{Clock: clock, SweepEvery: 10 * time.Millisecond, WALAfter: walAfter})
		if err != nil {
			t.Fatal(err)
		}
		paths[s] = path
		t.Cleanup(func() {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		})
		return s
	}
	metatest.Run(t, metatest.Harness{
		KeepsPayloads: true,
		New:           func(t *testing.T) meta.Store { return open(t, filepath.Join(t.TempDir(), "meta.db")) },
		Reopen: func(t *testing.T, s meta.Store) meta.Store {
			if err := s.(*boltmeta.Store).Close(); err != nil {
				t.Fatal(err)
			}
			return open(t, paths[s])
		},
		Expire: func(t *testing.T, s meta.Store, at queue.Millis) {
			last := &record.Attempt{Topic: "t", Token: "last", Expires: at} // swept last, because the sweep goes in order of expiry
			if _, err := s.Apply(t.Context(), meta.Put{Record: last, Version: 1}); err != nil {
				t.Fatal(err)
			}
			now.Store(int64(at))
			defer now.Store(0)
			for err := error(nil); err == nil; _, err = s.Get(t.Context(), last.Key()) {
				time.Sleep(time.Millisecond)
			}
		},
	})
}
