package catalog

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// load reads a topic by name: first the name record, then the topic's whole partition.
func (s *Service) load(ctx context.Context, name string) (*Map, error) {
	m, err := s.resolve(ctx, name, allSubscriptions)
	if err != nil {
		return nil, err
	}
	if m.Via != "" {
		s.CacheUsage(name, m.Usage())
	}
	s.requestArchiving(ctx, m)
	return m, nil
}

// renew is like load, but skips the name record if an expired Map has the topic's ID. The topic record shows whether
// the name still leads there: a rename stores the new name in it in the same transaction, and a deletion marks it
// before the name is freed. A link is always read, because only its own record has its scope.
func (s *Service) renew(ctx context.Context, name string) (*Map, error) {
	expired := s.LastKnown(name)
	if expired == nil || expired.Via != "" || expired.Name != name {
		return s.load(ctx, name)
	}
	m, err := s.OpenID(ctx, name, expired.ID())
	switch {
	case err == nil && m.Name == name:
		s.requestArchiving(ctx, m)
		return m, nil
	case err == nil, queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
		return s.load(ctx, name) // the name may lead to another topic now
	}
	return nil, err
}

// requestArchiving asks the leader to archive a topic's sealed segments if it has many.
func (s *Service) requestArchiving(ctx context.Context, m *Map) {
	if len(m.passedSegments()) > s.keepSealed || slices.ContainsFunc(slices.Collect(maps.Values(m.Subscriptions)), m.hasManyDrained) {
		s.RequestRebalance(ctx, m, false)
	}
}

// loadPartition reads a topic's partition until the result is consistent. The pages of the query are not a snapshot: a
// split or merge between two of them leaves gaps or overlaps in the ring. only and previous are as for readPartition.
func (s *Service) loadPartition(ctx context.Context, name string, id queue.TopicID, only string, previous *Map) (*Map, error) {
	for range maxAttempts {
		m, err := s.readPartition(ctx, name, id, only, previous)
		if err != nil {
			return nil, err
		}
		if m.Topic == nil || m.Topic.State == record.TopicDeleting {
			return nil, NotFoundError("open topic", name, nil)
		}
		if m.consistent() || m.Topic.State == record.TopicSealed {
			s.owners.update(m)
			s.rememberName(id, m.Name)
			if only == allSubscriptions {
				s.CacheUsage(m.Name, m.Usage())
				s.loaded(m, m.readAt)
			}
			return m, nil
		}
	}
	return nil, &queue.Error{
		Op: "open topic", Subject: name, Kind: queue.KindUnavailable,
		Message: "the segment map keeps changing, or does not cover the ring",
	}
}

// OpenUnchecked is like OpenID, but returns whatever one read finds: the topic may be being deleted, Topic may be nil, and the open
// segments may not tile the ring. The Map must not be used to route messages.
func (s *Service) OpenUnchecked(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	return s.readPartition(ctx, name, id, allSubscriptions, nil)
}

// readPartition reads a topic's partition in reverse order, so that the topic record, which has the greatest key, comes
// first. As long as that record keeps its version, no subscription is missing from the result. only is the name of
// the one subscription to read, or allSubscriptions. The unchanged records of previous, or else of the cached Map, are not
// decoded again.
func (s *Service) readPartition(ctx context.Context, name string, id queue.TopicID, only string, previous *Map) (*Map, error) {
	m := &Map{
		Name: name, readAt: s.clock(), oneSubscription: only != allSubscriptions, Subscriptions: make(map[string]*record.Subscription),
		archiveState: archiveState{store: s.meta, keepSealed: s.keepSealed, views: new(sync.Map)},
	}
	var known *meta.KnownItems
	if previous := cmp.Or(previous, s.cache.peek(name)); previous != nil {
		known = previous.items
	}
	items := make([]meta.Item, 0, 3) // a queue has a topic, a segment and a subscription
	for _, q := range partitionRanges(id, only) {
		q.IncludeDamaged, q.Known = true, known
		for item, err := range meta.Items(ctx, s.meta, q) {
			if err != nil {
				return nil, err
			}
			m.storedBytes += item.Size
			switch r := item.Record.(type) {
			case *record.Topic:
				m.Name, m.Topic, m.Version = cmp.Or(r.Name, name), r, item.Version
			case *record.Segment:
				m.Segments = append(m.Segments, r)
				m.versions = append(m.versions, segmentVersion{r.ID, item.Version})
			case *record.Fork:
				m.Lineage = m.Lineage.With(r)
			case *record.Subscription:
				m.Subscriptions[r.Name] = r
			case *meta.Damaged:
				if err := m.addDamaged(r); err != nil {
					return nil, err
				}
				continue
			default:
				continue
			}
			items = append(items, *item)
		}
	}
	m.items = meta.NewKnownItems(items)
	return m.index()
}

// addDamaged records a damaged subscription. It returns the error of any other record, which the whole topic depends on.
func (m *Map) addDamaged(d *meta.Damaged) error {
	name, isSubscription := strings.CutPrefix(d.At.SK, record.SubscriptionPrefix)
	if !isSubscription {
		return d.Corrupt()
	}
	if m.DamagedSubscriptions == nil {
		m.DamagedSubscriptions = make(map[string]error)
	}
	m.DamagedSubscriptions[name] = d.Corrupt()
	return nil
}

// index sorts the segments and builds the lookup tables.
func (m *Map) index() (*Map, error) {
	slices.SortFunc(m.Segments, func(a, b *record.Segment) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.ID, b.ID))
	})
	if len(m.Segments) > 1 {
		m.byID = make(map[queue.SegmentID]*record.Segment, len(m.Segments))
		for _, seg := range m.Segments {
			m.byID[seg.ID] = seg
		}
	}
	for _, seg := range m.Segments {
		if seg.Sealed == 0 {
			m.Open = append(m.Open, seg)
		}
	}
	for _, seg := range m.Segments {
		if slices.ContainsFunc(seg.Predecessors, func(id queue.SegmentID) bool { return m.Segment(id) == nil }) {
			m.archivedEpoch = max(m.archivedEpoch, seg.Epoch-1)
		}
	}
	slices.SortFunc(m.Open, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	if m.Topic == nil {
		return m, nil
	}
	rule, err := queue.ParseKeyRule("partition_key", m.Topic.Config.PartitionKey)
	if err != nil {
		return nil, &queue.Error{Op: "open topic", Subject: m.Name, Kind: queue.KindCorrupt, Err: err}
	}
	m.Rule = rule
	return m, nil
}

// resolve loads the topic that a name leads to. A link whose topic is gone leads to whichever topic now has that
// topic's last name. only is as for readPartition.
func (s *Service) resolve(ctx context.Context, name, only string) (*Map, error) {
	rec, m, err := s.readName(ctx, name, only)
	for attempt := 0; rec != nil && rec.IsLink() && queue.Is(err, queue.KindNotFound); attempt++ {
		if attempt == maxAttempts {
			return nil, ContentionError("open topic", name)
		}
		previous := *rec
		successorName, successor, successorErr := s.readName(ctx, previous.Link, only)
		if successorErr == nil && !successorName.Scope.Covers(successor.Name) {
			successorErr = suspended("link", previous.Link)
		}
		// Read the link again: it may have been repointed before its topic was deleted, or before another topic took
		// the name.
		if rec, m, err = s.readName(ctx, name, only); rec == nil || *rec != previous || !queue.Is(err, queue.KindNotFound) {
			continue
		}
		m, err = successor, successorErr
		if queue.Is(err, queue.KindNotFound) {
			return nil, dangling(name, previous.Link)
		}
	}
	if err == nil && rec.IsLink() {
		if !rec.Scope.Covers(m.Name) {
			return nil, suspended("link", name)
		}
		m.Via = name
	}
	return m, err
}

// readName reads a name record and the partition of the topic that it points to.
func (s *Service) readName(ctx context.Context, name, only string) (*record.Name, *Map, error) {
	rec, _, err := meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil, NotFoundError("open topic", name, err)
	}
	if err != nil {
		return nil, nil, err
	}
	m, err := s.loadPartition(ctx, cmp.Or(rec.Link, name), cmp.Or(rec.Topic, rec.Target), only, nil)
	return rec, m, err
}
