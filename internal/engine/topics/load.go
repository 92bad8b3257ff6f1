package topics

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// load reads a topic by name: the name, then all of the topic's partition.
func (s *Service) load(ctx context.Context, name string) (*Map, error) {
	m, err := s.resolve(ctx, name)
	if err == nil && (len(m.passed()) > s.keepSealed || slices.ContainsFunc(slices.Collect(maps.Values(m.Subscriptions)), m.lists)) {
		s.RequestRebalance(ctx, m, false) // the leader archives some
	}
	return m, err
}

// OpenID reads a topic by its id, bypassing the cache. name is one that it had. Errors as Open.
func (s *Service) OpenID(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	return s.loadID(ctx, name, id)
}

// Invalidate removes a topic from the cache, after its segments have changed.
func (s *Service) Invalidate(name string) { s.cache.drop(name) }

// loadID reads a topic's partition. Its pages are not one snapshot: if segments are changed between two of them, the ring has
// gaps or overlaps, and is read again.
func (s *Service) loadID(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	for range maxTries {
		m, err := s.readPartition(ctx, name, id)
		if err != nil {
			return nil, err
		}
		if m.Topic == nil || m.Topic.State == record.TopicDeleting {
			return nil, notFound("open topic", name, nil)
		}
		if m.current() || m.Topic.State == record.TopicSealed {
			s.owners.note(m)
			s.loaded(m, m.read)
			return m, nil
		}
	}
	return nil, &queue.Error{
		Op: "open topic", Subject: name, Kind: queue.KindUnavailable,
		Message: "the segment map keeps changing, or does not cover the ring",
	}
}

// readPartition reads in reverse, so that the topic's record, with the greatest key, is read first: while it keeps its version,
// the subscriptions that were read are all that there are.
func (s *Service) readPartition(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	m := &Map{
		Name: name, read: s.clock(), Subscriptions: make(map[string]*record.Subscription),
		versions: make(map[queue.SegmentID]meta.Version), archive: archive{store: s.meta, keep: s.keepSealed, views: new(sync.Map)},
	}
	for item, err := range meta.All(ctx, s.meta, meta.Range{PK: record.TopicPK(id), Reverse: true}) {
		if err != nil {
			return nil, err
		}
		switch r := item.Record.(type) {
		case *record.Topic:
			m.Name, m.Topic, m.Version = cmp.Or(r.Name, name), r, item.Version
		case *record.Segment:
			m.Segments = append(m.Segments, r)
			m.versions[r.ID] = item.Version
		case *record.Fork:
			m.Lineage = m.Lineage.With(r)
		case *record.Subscription:
			m.Subscriptions[r.Name] = r
		}
	}
	return m.index()
}

// index sorts the segments and builds the lookup tables.
func (m *Map) index() (*Map, error) {
	slices.SortFunc(m.Segments, func(a, b *record.Segment) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
	})
	m.byID = make(map[queue.SegmentID]*record.Segment, len(m.Segments))
	for _, seg := range m.Segments {
		m.byID[seg.ID] = seg
		if seg.Sealed == 0 {
			m.Open = append(m.Open, seg)
		}
	}
	for _, seg := range m.Segments {
		if slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool { return m.byID[id] == nil }) {
			m.archived = max(m.archived, seg.Epoch-1)
		}
	}
	slices.SortFunc(m.Open, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	if m.Topic == nil {
		return m, nil
	}
	rule, err := ParseRule("partition_key", m.Topic.Config.PartitionKey)
	if err != nil {
		return nil, &queue.Error{Op: "open topic", Subject: m.Name, Kind: queue.KindCorrupt, Err: err}
	}
	m.Rule = rule
	return m, nil
}

// Heads reads the heads of segments as a topic sees them, up to a hundred in one store call, in the order of segs. Errors: Corrupt if one
// is missing; the store's.
func (s *Service) Heads(ctx context.Context, m *Map, segs []*record.Segment) ([]*record.Head, error) {
	out := make([]*record.Head, len(segs))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(headReaders)
	for base := 0; base < len(segs); base += meta.MaxGetKeys {
		some := segs[base:min(len(segs), base+meta.MaxGetKeys)]
		g.Go(func() error {
			keys := make([]meta.Key, len(some))
			for i, seg := range some {
				keys[i] = record.HeadKey(seg.ID)
			}
			items, err := s.meta.GetAll(ctx, keys)
			if err != nil {
				return err
			}
			for i := range items {
				head, ok := items[i].Record.(*record.Head)
				if !ok {
					return &queue.Error{Op: "read heads", Subject: keys[i].String(), Kind: queue.KindCorrupt, Message: "a segment has no head"}
				}
				out[base+i] = m.VisibleHead(head)
			}
			return nil
		})
	}
	return out, g.Wait()
}
