package topics

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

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
		s.large.record(name, m)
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
	m, err := s.loadID(ctx, name, expired.ID())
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

// OpenID reads a topic by ID, bypassing the cache. name is any name that the topic has had. Errors are as for Open.
func (s *Service) OpenID(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	return s.loadID(ctx, name, id)
}

// Current is OpenID for a caller that follows a topic. It uses the cache if every change invalidates that. previous is the
// caller's last Map, or nil.
func (s *Service) Current(ctx context.Context, name string, id queue.TopicID, previous *Map) (*Map, error) {
	if !s.cache.alwaysInvalidated {
		return s.loadPartition(ctx, name, id, allSubscriptions, previous)
	}
	if previous != nil {
		name = previous.Name
	}
	if m := s.cache.get(name); m != nil && m.ID() == id && m.Via == "" {
		return m, nil
	}
	generation, at := s.cache.currentGeneration(), s.clock()
	m, err := s.loadPartition(ctx, name, id, allSubscriptions, previous)
	if err == nil && m.Name == name { // as in renew
		s.requestArchiving(ctx, m)
		s.cache.put(name, loadResult{m, at, generation})
	}
	return m, err
}

// Invalidate removes a topic from the cache. Call it after changing the topic's segments.
func (s *Service) Invalidate(name string) { s.cache.invalidate(name) }

// InvalidateID is Invalidate for a topic ID.
func (s *Service) InvalidateID(id queue.TopicID) { s.cache.invalidateID(id) }

// InvalidateAll empties the cache.
func (s *Service) InvalidateAll() { s.cache.invalidateAll() }

// loadID reads a topic by ID, with all of its subscriptions.
func (s *Service) loadID(ctx context.Context, name string, id queue.TopicID) (*Map, error) {
	return s.loadPartition(ctx, name, id, allSubscriptions, nil)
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
			return nil, notFound("open topic", name, nil)
		}
		if m.consistent() || m.Topic.State == record.TopicSealed {
			s.owners.update(m)
			s.rememberName(id, m.Name)
			if only == allSubscriptions {
				s.large.record(m.Name, m)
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
	rule, err := ParseRule("partition_key", m.Topic.Config.PartitionKey)
	if err != nil {
		return nil, &queue.Error{Op: "open topic", Subject: m.Name, Kind: queue.KindCorrupt, Err: err}
	}
	m.Rule = rule
	return m, nil
}

// Heads returns the visible heads (see Map.VisibleHead) of segs, in the same order. It reads up to a hundred per store
// call.
//
// Errors: Corrupt if a head is missing; store errors.
func (s *Service) Heads(ctx context.Context, m *Map, segs []*record.Segment) ([]*record.Head, error) {
	out := make([]*record.Head, len(segs))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrency)
	for base := 0; base < len(segs); base += meta.MaxGetKeys {
		chunk := segs[base:min(len(segs), base+meta.MaxGetKeys)]
		g.Go(func() error {
			keys := make([]meta.Key, len(chunk))
			for i, seg := range chunk {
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

// nameEntry is a name record together with the record of the topic that it points to.
type nameEntry struct {
	*record.Name
	version meta.Version
	// topic is nil for a link whose topic is gone.
	topic        *record.Topic
	topicVersion meta.Version
}

// lookupName reads a name and its topic record. It returns nil if the name is free. If the topic's deletion was
// interrupted, it finishes that first.
func (s *Service) lookupName(ctx context.Context, name string) (_ *nameEntry, err error) {
	var e nameEntry
	e.Name, e.version, err = meta.Fetch[*record.Name](ctx, s.meta, record.NameKey(name))
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	e.topic, e.topicVersion, err = meta.Fetch[*record.Topic](ctx, s.meta, record.TopicKey(cmp.Or(e.Topic, e.Target)))
	deleted := err == nil && e.topic.State == record.TopicDeleting
	switch {
	case e.IsLink() && (deleted || queue.Is(err, queue.KindNotFound)):
		e.topic = nil
	case err != nil:
		return nil, fmt.Errorf("topic of name %q: %w", name, err)
	case deleted:
		return nil, s.finishDelete(ctx, e.Name, e.version)
	}
	return &e, nil
}

// resolve loads the topic that a name leads to. A link whose topic is gone leads to whichever topic now has that
// topic's last name. only is as for readPartition.
func (s *Service) resolve(ctx context.Context, name, only string) (*Map, error) {
	rec, m, err := s.readName(ctx, name, only)
	for attempt := 0; rec != nil && rec.IsLink() && queue.Is(err, queue.KindNotFound); attempt++ {
		if attempt == maxAttempts {
			return nil, contentionError("open topic", name)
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
		return nil, nil, notFound("open topic", name, err)
	}
	if err != nil {
		return nil, nil, err
	}
	m, err := s.loadPartition(ctx, cmp.Or(rec.Link, name), cmp.Or(rec.Topic, rec.Target), only, nil)
	return rec, m, err
}

// Refresh reloads a Map's topic, even if it has been renamed or its name leads elsewhere. Errors are as for Open.
func (s *Service) Refresh(ctx context.Context, m *Map) (*Map, error) {
	latest, err := s.Reload(ctx, cmp.Or(m.Via, m.Name))
	if err == nil && latest.ID() != m.ID() || queue.Is(err, queue.KindNotFound) {
		return s.loadID(ctx, m.Name, m.ID())
	}
	return latest, err
}

// reloadDirect reloads a topic for an irreversible change. It rejects a link, which might lead to a different topic
// when the request is retried.
func (s *Service) reloadDirect(ctx context.Context, op, name string) (*Map, error) {
	m, err := s.Reload(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case m.Via != "":
		return nil, linkError(ctx, op, name, m.Name)
	case m.Name != name:
		return nil, notFound(op, name, nil) // renamed just now
	}
	return m, nil
}

func linkError(ctx context.Context, op, name, target string) error {
	e := queue.Invalid("topic", nil, "%q is a link to %q; use the topic's own name, or repoint or delete the link", name, CallerOf(ctx).Visible.Redact(target))
	e.Op, e.Subject = op, name
	return e
}

func nameTaken(ctx context.Context, op string, by *record.Name) error {
	what := "a topic"
	if by.IsLink() {
		what = fmt.Sprintf("a link to %q", CallerOf(ctx).Visible.Redact(by.Link))
	}
	return &queue.Error{
		Op: op, Subject: by.Name, Kind: queue.KindExists, Code: queue.CodeTopicExists,
		Message: fmt.Sprintf("the name %q is taken by %s", by.Name, what),
	}
}
