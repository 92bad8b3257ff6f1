package boltmeta

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestBuiltFileKeepsVersionsAndExpiresRecords(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "meta.db")
		b, err := NewBuilder(path)
		if err != nil {
			t.Fatal(err)
		}
		const expiring = buildChanges/2 + 1 // more than one transaction
		for i := range expiring {
			attempt := &record.Attempt{Topic: "t", Token: fmt.Sprint(i), Expires: queue.MillisOf(time.Now())}
			err = errors.Join(err, b.Add(&meta.Item{Record: attempt, Version: 1}))
		}
		lasting := &record.Lease{Name: "lasting"}
		if err = errors.Join(err, b.Add(&meta.Item{Record: lasting, Version: 7}), b.Close()); err != nil {
			t.Fatal(err)
		}
		s, err := Open(path, Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = s.Close() }()
		time.Sleep(90 * time.Second)
		if got := s.Stats().Swept; got != expiring {
			t.Errorf("%d records have expired, want %d", got, expiring)
		}
		if item, err := s.Get(t.Context(), lasting.Key()); err != nil || item.Version != 7 {
			t.Errorf("got version %d, %v; want 7", item.Version, err)
		}
	})
}

// The file never shrinks, so its final size is also its peak.
func TestBuiltFileIsDense(t *testing.T) {
	const count, valueBytes = 20_000, 200
	value := make([]byte, valueBytes)
	var sorted, drained []change
	for i := range count {
		sorted = append(sorted, change{storageKey(meta.Key{PK: payloadPrefix + "0", SK: fmt.Sprintf("%08d", i)}), value})
		drained = append(drained, sorted[i])
		if i >= count/2 {
			drained = append(drained, change{sorted[i-count/2].key, nil})
		}
	}
	shuffled := slices.Clone(sorted)
	seed.Rand(t).Shuffle(count, func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
	for name, tt := range map[string]struct {
		changes []change
		live    int
	}{"sorted": {sorted, count}, "shuffled": {shuffled, count}, "half deleted": {drained, count / 2}} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "meta.db")
			b, err := NewBuilder(path)
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range tt.changes {
				err = errors.Join(err, b.Set(c.key, c.value))
			}
			if err = errors.Join(err, b.Close()); err != nil {
				t.Fatal(err)
			}
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			needed := int64(tt.live * (elementSize + len(sorted[0].key) - 1 + valueBytes))
			if got := info.Size(); got < needed || got > needed*110/100 {
				t.Errorf("the file has %d bytes, want %d and at most 10%% more", got, needed)
			}
		})
	}
}
