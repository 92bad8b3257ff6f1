package trigger

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// pinnedTopic resolves every name to one topic, so that a dispatcher follows the topic through a rename and reads no
// name record.
type pinnedTopic struct {
	*topics.Service
	event   Event
	last    atomic.Pointer[topics.Map]
	changes *changeCounter

	mu sync.Mutex // guards lastChanges and writes of last
	// lastChanges is the value of changes just before last was read.
	lastChanges uint64
}

// Open implements consume.Topics. The dispatcher keeps the map fresh.
func (p *pinnedTopic) Open(context.Context, string) (*topics.Map, error) { return p.last.Load(), nil }

// Reload implements consume.Topics.
func (p *pinnedTopic) Reload(ctx context.Context, _ string) (*topics.Map, error) {
	return p.load(ctx)
}

// Refresh implements consume.Topics. m may also be the map of the dead-letter topic.
func (p *pinnedTopic) Refresh(ctx context.Context, m *topics.Map) (*topics.Map, error) {
	if m.ID() != p.event.TopicID {
		return p.Service.Refresh(ctx, m)
	}
	return p.load(ctx)
}

// load reads the pinned topic.
func (p *pinnedTopic) load(ctx context.Context) (*topics.Map, error) {
	changes := p.changes.Load()
	m, err := p.OpenID(ctx, p.event.Topic, p.event.TopicID)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil && changes >= p.lastChanges { // a slow read must not bring back the map from before a purge
		p.last.Store(m)
		p.lastChanges = changes
	}
	return m, err
}

// load reads the topic, and applies any changes of the subscription and its trigger.
func (d *dispatcher) load(ctx context.Context) error {
	began, changes := d.Clock.Millis(), d.topic.changes.Load()
	m, err := d.topic.load(ctx)
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	d.loadedAt, d.changesSeen = began, changes
	var sub *record.Subscription
	if err == nil {
		sub = m.Subscriptions[d.topic.event.Subscription]
	}
	old, wasActive := d.sub, d.active
	d.gone = sub == nil || sub.Trigger == nil || old != nil && old.Trigger.ID != sub.Trigger.ID
	if d.gone {
		d.active = false
		return nil
	}
	if old != nil && (old.ID != sub.ID || !reflect.DeepEqual(d.m.Topic.Start, m.Topic.Start)) {
		d.releaseWaiting(ctx) // the messages may have been purged
		wasActive = false
	}
	d.m, d.sub, d.active = m, sub, !paused(m, sub)
	if old == nil || old.Trigger.Modified != sub.Trigger.Modified {
		d.releaseWaiting(ctx)
		d.config, d.target, wasActive = sub.Trigger.TriggerConfig, nil, false
		d.consumer = consume.NewTriggerService(d.Consume, d.topic, d.config.BatchSize > 1)
		d.health = reconfigured(d.health)
	}
	d.config.BatchSize = batchSize(sub)
	if !wasActive || old.RateLimit != sub.RateLimit || old.RateLimitPerKey != sub.RateLimitPerKey {
		d.backlog.invalidate()
	}
	return nil
}
