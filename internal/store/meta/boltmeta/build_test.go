package boltmeta

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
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
