package compact_test

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// The sweep and the removal of a topic find records by their keys, so record.RefsIn alone does not show them a new kind.
func TestEveryKindWithRefsIsTracedAndRemoved(t *testing.T) {
	send := func(f *fixture, cfg topics.Config) {
		f.CreateTopic("one", cfg)
		f.Send("one", large(2)...)
	}
	storeRefIn := map[meta.Kind]func(*fixture){
		meta.KindHead:    func(f *fixture) { send(f, topics.Config{}) },
		meta.KindPage:    func(f *fixture) { send(f, topics.Config{}); f.rollAll("one") },
		meta.KindDelayed: func(f *fixture) { send(f, topics.Config{DefaultDelay: 100 * time.Hour, MaxDelay: 1000 * time.Hour}) },
	}
	for n := range math.MaxUint8 + 1 {
		kind := meta.Kind(n)
		if !record.HasRefs(kind) {
			continue
		}
		t.Run(kind.String(), func(t *testing.T) {
			if storeRefIn[kind] == nil {
				t.Fatal("this kind has refs: make trace and removalPass visit it, and add a case here")
			}
			f := newFixture(t)
			storeRefIn[kind](f)
			var objects []string
			for _, item := range f.Records.All() {
				for ref := range record.RefsIn(item.Record) {
					if item.Record.Kind() != kind {
						t.Fatalf("a %s has a ref too", item.Record.Kind())
					}
					objects = append(objects, ref.Object)
				}
			}
			if len(objects) != 1 {
				t.Fatalf("the records refer to %q, want one object", objects)
			}

			f.Advance(3 * time.Hour)
			f.putObject(orphanKey)
			f.Advance(3 * time.Hour)
			if deleted := f.sweep(); deleted != 1 || !slices.Contains(f.ObjectKeys(), objects[0]) {
				t.Fatalf("the sweep deleted %d objects and left %q, want only the orphan deleted", deleted, f.ObjectKeys())
			}

			f.Must(f.Topics.Delete(t.Context(), "one"))
			f.collectAll()
			if slices.Contains(f.ObjectKeys(), objects[0]) {
				t.Error("the removal of the topic has left the object")
			}
		})
	}
}
