package delay

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A topic is quiet if it has no trigger, expects no delayed message and has no pending step. Its own record and those of
// its subscriptions show that, and unlike a partition they can be read for many topics in one call. The tracker remembers
// only which subscriptions to read, so skipping a topic relies on no hint from another process.

const (
	// maxListedSubscriptions is the number of subscriptions above which opening a topic is cheap in comparison.
	maxListedSubscriptions = 16
	// recheckInterval is the longest time between two scans of a quiet topic that may have leftovers: the entry of a writer
	// that stalled past Topic.DelayedUntil, or sealed segments, which are archived when their topic is opened.
	recheckInterval = 2 * time.Hour
)

// subscriptionList includes all subscriptions of a topic while its record has this version, which each new subscription
// changes.
type subscriptionList struct {
	version meta.Version
	names   []string
	// recheckAt is when the topic must be scanned for leftovers.
	recheckAt queue.Millis
}

// quietTopics returns the topics among those listed that a rescan can skip.
func (s *Service) quietTopics(ctx context.Context, t *DueTracker, listed []*record.Name) map[queue.TopicID]bool {
	var keys []meta.Key
	var lists []subscriptionList
	for _, name := range listed {
		if list, known := t.subscriptionsOf(name.Topic); known {
			lists = append(lists, list)
			keys = append(keys, record.TopicKey(name.Topic))
			for _, sub := range list.names {
				keys = append(keys, record.SubscriptionKey(name.Topic, sub))
			}
		}
	}
	items, err := meta.GetEach(ctx, s.Meta, keys, func(key meta.Key) meta.Key { return key })
	if err != nil {
		return nil // the scan of each topic reports the error, so that a damaged record affects no other topic
	}
	quiet, now := make(map[queue.TopicID]bool, len(lists)), s.Clock.Millis()
	for _, list := range lists {
		own, subs := items[0], items[1:1+len(list.names)]
		items = items[1+len(subs):]
		if topic, ok := own.Record.(*record.Topic); ok && own.Version == list.version {
			needsRecheck := (topic.EverDelayed() || topic.Epoch > 1) && now >= list.recheckAt
			quiet[topic.ID] = !expectsWork(topic, now) && !needsRecheck && !slices.ContainsFunc(subs, hasTrigger)
		}
	}
	return quiet
}

func expectsWork(t *record.Topic, now queue.Millis) bool {
	return t.Pending != "" || t.NeedsPromotion(now)
}

func hasTrigger(item meta.Item) bool {
	sub, ok := item.Record.(*record.Subscription)
	return ok && sub.Trigger != nil
}

// rememberIfQuiet lets later rescans skip a topic in which a scan has left no message waiting.
func (s *Service) rememberIfQuiet(t *DueTracker, m *topics.Map, scanBegan queue.Millis) {
	if expectsWork(m.Topic, scanBegan) || len(m.Triggered()) > 0 || len(m.DamagedSubscriptions) > 0 || len(m.Subscriptions) > maxListedSubscriptions {
		return
	}
	list := subscriptionList{
		version: m.Version, names: slices.Sorted(maps.Keys(m.Subscriptions)),
		recheckAt: scanBegan.Add(recheckInterval - s.IDs.Jitter(recheckInterval/2)),
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.subscriptions[m.ID()] = list
}

// observeSubscriptions follows a write that puts a topic's record, so that creating thousands of queues does not make the
// next rescan open them all. If the write did not take effect, no rescan finds its version.
func (t *DueTracker) observeSubscriptions(id queue.TopicID, put meta.Put, w meta.Write) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before, known := t.subscriptions[id]
	delete(t.subscriptions, id)
	if put.If != meta.Absent() && (!known || put.If != meta.At(before.version)) {
		return
	}
	names := slices.Clone(before.names)
	for op := range w.Ops() {
		other, _ := op.(meta.Put)
		if sub, ok := other.Record.(*record.Subscription); ok && sub.Topic == id && !slices.Contains(names, sub.Name) {
			names = append(names, sub.Name)
		}
	}
	if len(names) <= maxListedSubscriptions {
		t.subscriptions[id] = subscriptionList{version: put.Version, names: names}
	}
}

func (t *DueTracker) subscriptionsOf(id queue.TopicID) (list subscriptionList, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	list, known = t.subscriptions[id]
	return list, known
}

func (t *DueTracker) forgetSubscriptions(id queue.TopicID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.subscriptions, id)
}
