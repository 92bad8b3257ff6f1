package overlaymeta

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/metatest"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func TestConformance(t *testing.T) {
	metatest.Run(t, metatest.Harness{
		New: func(t *testing.T) meta.Store { return New(memmeta.New(t)) },
		Expire: func(_ *testing.T, s meta.Store, now queue.Millis) {
			for _, partition := range s.(*Store).changes {
				for sk, item := range partition {
					if r, ok := item.Record.(meta.Expiring); ok && r.ExpiresAt() != 0 && r.ExpiresAt() <= now {
						delete(partition, sk)
					}
				}
			}
		},
	})
}

// TestOverlayReadsLikeACopy applies the same writes to an overlay and to a copy of its base, and compares pages of
// various sizes.
func TestOverlayReadsLikeACopy(t *testing.T) {
	random := seed.Rand(t)
	for round := range 30 {
		name := func() string { return fmt.Sprintf("%02d", random.IntN(20)) }
		write := func(stores ...meta.Store) {
			record := &record.Name{Name: name(), Topic: "t"}
			op := meta.Op(meta.Put{Record: record, Version: meta.Version(1 + random.IntN(1000))})
			if random.IntN(2) == 0 {
				op = meta.Delete{Key: record.Key(), Kind: meta.KindName}
			}
			for _, s := range stores {
				if _, err := s.Apply(t.Context(), op); err != nil {
					t.Fatal(err)
				}
			}
		}
		base, model := memmeta.New(t), memmeta.New(t)
		for range 30 {
			write(base, model)
		}
		overlay, before := New(base), base.All()
		for range 20 {
			write(overlay, model)
			q := meta.Range{PK: record.NamespacePK, Limit: 1 + random.IntN(5), Reverse: random.IntN(2) == 0}
			if random.IntN(2) == 0 {
				q.From, q.To = name(), name()
			}
			if got, want := list(t, overlay, q), list(t, model, q); !slices.Equal(got, want) {
				t.Fatalf("round %d, %+v: got %v, want %v", round, q, got, want)
			}
		}
		if !reflect.DeepEqual(base.All(), before) {
			t.Fatalf("round %d: the base has changed", round)
		}
	}
}

func list(t *testing.T, s meta.Store, q meta.Range) (entries []string) {
	for item, err := range meta.Items(t.Context(), s, q) {
		if err != nil {
			t.Fatal(err)
		}
		entries = append(entries, fmt.Sprint(item.Record.Key().SK, "@", item.Version))
	}
	return entries
}
