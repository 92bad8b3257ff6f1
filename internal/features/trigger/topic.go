package trigger

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxMapAge is how long calls may start on the basis of one read of the topic. It equals the time that a pause
	// waits for other processes. The topic is read again after reloadInterval.
	maxMapAge      = 2 * time.Second
	reloadInterval = 1500 * time.Millisecond
)

// topicView is the topic as one loop last loaded it. Only that loop may use it.
type topicView struct {
	pinned *pinnedTopic
	// shared lets a load use a recent read of another view.
	shared bool
	// topicSnapshot is the result of the last load.
	topicSnapshot
}

// topicSnapshot is one read of a topic.
type topicSnapshot struct {
	// m is nil if the topic does not exist.
	m     *catalog.Map
	holds holds
	// loadedAt and changesSeen are the time and the count of the topic's changes just before the read.
	loadedAt    queue.Millis
	changesSeen uint64
}

// load reads the topic. If it was deleted, load succeeds and sets m to nil.
func (t *topicView) load(ctx context.Context) error {
	p := t.pinned
	err := p.reads.do(ctx, func() bool { return t.shared && p.isCurrent(p.latest()) }, p.read)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	t.topicSnapshot = p.latest()
	return nil
}

// outdated reports whether the topic is known to have changed since it was loaded.
func (t *topicView) outdated() bool { return t.pinned.changes.Load() != t.changesSeen }

// expire makes a reload due.
func (t *topicView) expire() { t.loadedAt = 0 }

func (t *topicView) reloadDue(now queue.Millis) bool {
	return t.outdated() || elapsed(t.loadedAt, reloadInterval, now)
}

// fresh reports whether deliveries may start on the basis of the last load.
func (t *topicView) fresh(now queue.Millis) bool {
	return now.Sub(t.loadedAt) <= maxMapAge && !t.outdated()
}

// pinnedTopic resolves every name to one topic, so that a dispatcher follows the topic through a rename and reads no
// name record. Safe for concurrent use.
type pinnedTopic struct {
	*catalog.Service
	clock   queue.Clock
	id      queue.TopicID
	name    string
	changes *changeCounter
	reads   *readCoalescer
	// triggers is the source of the holds.
	triggers *Service

	mu sync.Mutex // guards last and found
	// last is the newest read, and found the newest map, which outlasts the topic's deletion.
	last  topicSnapshot
	found *catalog.Map
}

// pinTopic pins the topic of an event, and counts its changes until unpin is called. It reads nothing.
func (s *Service) pinTopic(e Event) (_ *pinnedTopic, unpin func()) {
	changes, unpin := s.Waker.changes.watch(e.TopicID)
	return &pinnedTopic{
		Service: s.Catalog, clock: s.Clock, id: e.TopicID, name: e.Topic, changes: changes, reads: newReadCoalescer(), triggers: s,
	}, unpin
}

// newView returns a view that has not been loaded yet.
func (p *pinnedTopic) newView() *topicView { return &topicView{pinned: p} }

func (p *pinnedTopic) latest() topicSnapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last
}

func (p *pinnedTopic) lastMap() *catalog.Map {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.found
}

// isCurrent reports whether a read is recent, and no change is known to have followed it.
func (p *pinnedTopic) isCurrent(s topicSnapshot) bool {
	return !elapsed(s.loadedAt, reloadInterval, p.clock.Millis()) && s.changesSeen == p.changes.Load()
}

// Open implements consume.Catalog. The dispatcher keeps the map fresh.
func (p *pinnedTopic) Open(context.Context, string) (*catalog.Map, error) { return p.lastMap(), nil }

// Reload implements consume.Catalog.
func (p *pinnedTopic) Reload(ctx context.Context, _ string) (*catalog.Map, error) {
	return p.readUnless(ctx, func() bool { return false })
}

// Refresh implements consume.Catalog. m may also be the map of the dead-letter topic.
func (p *pinnedTopic) Refresh(ctx context.Context, m *catalog.Map) (*catalog.Map, error) {
	if m.ID() != p.id {
		return p.Service.Refresh(ctx, m)
	}
	// After a split, all dispatchers of a host refresh the same map.
	return p.readUnless(ctx, func() bool {
		last := p.latest()
		return last.m != nil && last.m.Topic.Epoch > m.Topic.Epoch && p.isCurrent(last)
	})
}

func (p *pinnedTopic) readUnless(ctx context.Context, satisfied func() bool) (*catalog.Map, error) {
	if err := p.reads.do(ctx, satisfied, p.read); err != nil {
		return nil, err
	}
	return p.lastMap(), nil
}

// read reads the topic. It must run in p.reads, so that a slow read cannot bring back the map from before a purge.
func (p *pinnedTopic) read(ctx context.Context) error {
	held, err := p.triggers.currentHolds(ctx)
	if err != nil {
		return err
	}
	snapshot := topicSnapshot{holds: held, loadedAt: p.clock.Millis(), changesSeen: p.changes.Load()}
	snapshot.m, err = p.Current(ctx, p.name, p.id, p.lastMap())
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	if snapshot.m != nil {
		snapshot.holds = p.triggers.addKeys(ctx, held, snapshot.m.Triggered()...)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = snapshot
	p.found = cmp.Or(snapshot.m, p.found)
	p.changes.known.Store(p.found)
	return err
}
