package catalog_test

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestRenewalMatchesALoadByName(t *testing.T) {
	ctx := t.Context()
	type step func(f *fixture, other process)
	rename := func(from, to string, link bool) step {
		return func(f *fixture, other process) { f.Must(other.topics.Rename(ctx, from, to, link)) }
	}
	create := func(f *fixture, other process) { f.Must(other.topics.Create(ctx, "a", topics.Config{})) }
	remove := func(f *fixture, other process) { f.Must(other.topics.Delete(ctx, "a")) }
	repoint := func(f *fixture, other process) { f.Must(other.topics.Link(ctx, "link", "a")) }
	damage := func(f *fixture, _ process) { f.Records.Damage(f.LastKnown("a").Topic.Key()) }
	update := func(f *fixture, other process) {
		f.Must(other.topics.Update(ctx, "a", wire.TopicPatch{DefaultTTL: new(60.0)}))
	}
	describe := func(m *catalog.Map, err error) string {
		if err != nil {
			return string(queue.CodeOf(err))
		}
		return fmt.Sprintln(m.ID(), m.Name, m.Via, m.Version)
	}
	for name, tt := range map[string]struct {
		open  string
		steps []step
		calls int
	}{
		"updated":              {"a", []step{update}, 1},
		"renamed":              {"a", []step{rename("a", "b", false)}, 2},
		"renamed with a link":  {"a", []step{rename("a", "b", true)}, 3},
		"renamed back":         {"a", []step{rename("a", "b", false), rename("b", "a", false)}, 1},
		"renamed and replaced": {"a", []step{rename("a", "b", false), create}, 3},
		"replaced and damaged": {"a", []step{rename("a", "b", false), create, damage}, 3},
		"deleted":              {"a", []step{remove}, 2},
		"created again":        {"a", []step{remove, create}, 3},
		"link":                 {"link", nil, 2},
		"repointed link":       {"link", []step{rename("a", "b", false), create, repoint}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			create(f, f.process)
			repoint(f, f.process)
			f.Must(f.Open(ctx, tt.open))
			for _, change := range tt.steps {
				change(f, f.otherProcess())
			}
			f.Advance(catalog.CacheTTL)
			var got string
			calls := f.Count(func() { got = describe(f.Open(ctx, tt.open)) }).Calls()
			if want := describe(f.otherProcess().Open(ctx, tt.open)); got != want || int(calls) != tt.calls {
				t.Errorf("got %q in %d store calls, want %q in %d", got, calls, want, tt.calls)
			}
		})
	}
}
