package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// losing leaves out puts of records of one kind.
func losing(name string, kind meta.Kind) Mutation {
	return each(name, func(p meta.Put, _ *rand.Rand) meta.Op {
		if p.Record.Kind() == kind {
			return nil
		}
		return p
	})
}

func collectMutations() []Mutation {
	return []Mutation{
		each("garbage is deleted without a grace period", func(p meta.Put, _ *rand.Rand) meta.Op {
			if d, ok := p.Record.(*record.Garbage); ok && !d.Pending {
				soon := *d
				soon.Due = soon.Due.Add(-queue.GracePeriod)
				p.Record = &soon
			}
			return p
		}),
		each("topics are removed without a grace period", func(p meta.Put, _ *rand.Rand) meta.Op {
			if r, ok := p.Record.(*record.Removal); ok && r.Dead {
				soon := *r
				soon.Due = soon.Due.Add(time.Second - queue.GracePeriod)
				p.Record = &soon
			}
			return p
		}),
		each("a change of pages is not noted", func(p meta.Put, _ *rand.Rand) meta.Op {
			if d, ok := p.Record.(*record.Garbage); ok && d.Pending {
				return nil
			}
			return p
		}),
		each("garbage is not recorded", func(p meta.Put, _ *rand.Rand) meta.Op {
			if d, ok := p.Record.(*record.Garbage); ok && !d.Pending {
				return nil
			}
			return p
		}),
		losing("object references are not recorded", meta.KindObjectReference),
		losing("object releases are not recorded", meta.KindObjectRelease),
		losing("removals are not recorded", meta.KindRemoval),
		each("pages look old", func(p meta.Put, _ *rand.Rand) meta.Op {
			if page, ok := p.Record.(*record.RefPage); ok {
				older := *page
				older.Rolled = 1
				p.Record = &older
			}
			return p
		}),
		each("objects are said to have one owner", func(a record.Append, _ *rand.Rand) meta.Op {
			a.Refs = slices.Clone(a.Refs)
			for i := range a.Refs {
				a.Refs[i].Total = a.Refs[i].Count
			}
			return a
		}),
		each("merged pages lose a ref's offset", func(p meta.Put, _ *rand.Rand) meta.Op {
			page, ok := p.Record.(*record.RefPage)
			if _, swap := p.If.Version(); ok && swap && len(page.Refs) > 1 {
				other := *page
				other.Refs = slices.Clone(page.Refs)
				slices.Reverse(other.Refs)
				p.Record = &other
			}
			return p
		}),
		each("object references end at the first release", func(p meta.Put, _ *rand.Rand) meta.Op {
			if h, ok := p.Record.(*record.ObjectReference); ok {
				less := *h
				less.Total = 1
				p.Record = &less
			}
			return p
		}),
	}
}
