package server

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// docs/guides/monitoring.md states these bounds.
const (
	// maxShownTopics and maxShownSubscriptions bound the series.
	maxShownTopics        = 1_000
	maxShownSubscriptions = 2_000
	// maxListings bounds the pages of names that a scrape reads, maxDelayed the delayed messages that it counts of a topic.
	maxListings = 20
	maxDelayed  = 10_000
	// After scrapeCalls store calls or scrapeTime a scrape begins no further subscription; at scrapeTimeout it gives up.
	scrapeCalls   = 2_000
	scrapeTime    = 2 * time.Second
	scrapeTimeout = 5 * time.Second
	// paidCountsEvery is how often a topic is read where reads cost money.
	paidCountsEvery  = time.Minute
	countsCacheBytes = 8 << 20
)

// counts are the metrics by topic and subscription. Each scrape lists the names, and reads as many topics as it may, in turn.
// Of the others it repeats what was read last.
type counts struct {
	// system is its own: so calls has only what scrapes cost, and they push nothing out of the caches of consumers.
	system  *system.System
	calls   *meter.Meter
	traffic *traffic
	every   time.Duration
	logger  *slog.Logger

	mu sync.Mutex // guards what follows, for a whole scrape
	// topics are the first by name, of so many that are listed; nil before the first listing.
	topics map[queue.TopicID]*topicCounts
	listed int
	// room is how many more subscriptions may be shown.
	room  int
	turns uint64
}

// topicCounts is what was last read of a topic.
type topicCounts struct {
	id   queue.TopicID
	name string
	// turn is the number of its last complete turn; after is the last subscription of one that is under way.
	turn  uint64
	after string
	// at is when the rest was read; zero if it never was.
	at                     time.Time
	stored, bytes          uint64
	delayed, subscriptions int
	shown                  map[flowID]subscriptionCounts
}

type subscriptionCounts struct {
	consume.Status
	paused bool
	at     time.Time
	// health is nil without a trigger.
	health *trigger.Health
}

func newCounts(o *Options, records meta.Store, objects blob.Store) *counts {
	c := &counts{calls: meter.New(), traffic: newTraffic(), logger: o.Logger}
	c.system = system.New(system.Deps{
		Meta: c.calls.Meta(records), Blob: c.calls.Blob(objects), Logger: o.Logger, CacheBytes: countsCacheBytes, Targets: o.Targets, Shared: o.Fleet,
		PayloadTTL: o.Fleet, PayloadsSweptUntil: o.PayloadsSweptUntil,
	})
	if o.Fleet {
		c.every = paidCountsEvery
	}
	return c
}

// refresh does a scrape's reading. A topic that fails has had its turn, or none after it would get one.
func (c *counts) refresh(ctx context.Context) (failure error) {
	began, before := time.Now(), c.calls.Snapshot().Calls()
	spent := func() bool {
		return time.Since(began) >= scrapeTime || c.calls.Snapshot().Calls()-before >= scrapeCalls
	}
	if err := c.list(ctx); err != nil {
		return err
	}
	inTurn := func(a, b *topicCounts) int { return cmp.Or(cmp.Compare(a.turn, b.turn), cmp.Compare(a.name, b.name)) }
	for _, t := range slices.SortedFunc(maps.Values(c.topics), inTurn) {
		if t.after == "" && time.Since(t.at) < c.every {
			continue
		}
		var err error
		if t.after, err = c.read(ctx, t, spent); t.after == "" {
			c.turns++
			t.turn = c.turns
		}
		if failure = cmp.Or(failure, err); spent() {
			break
		}
	}
	return failure
}

// list finds out which topics there are, and by which names.
func (c *counts) list(ctx context.Context) error {
	topics, listed, room, after := make(map[queue.TopicID]*topicCounts), 0, maxShownSubscriptions, ""
	for range maxListings {
		names, next, err := c.system.Topics.List(ctx, "", after, queue.MaxPageSize)
		if err != nil {
			return err
		}
		for _, n := range names {
			if n.IsLink() || topics[n.Topic] != nil { // renamed between two pages
				continue
			}
			if listed++; listed <= maxShownTopics {
				t := c.topics[n.Topic]
				if t == nil {
					t = &topicCounts{id: n.Topic, shown: make(map[flowID]subscriptionCounts)}
				}
				topics[t.id], room = t.named(n.Name), room-len(t.shown)
			}
		}
		if after = next; after == "" {
			break
		}
	}
	c.topics, c.listed, c.room = topics, listed, room
	return nil
}

// named is a copy: a listing that fails halfway must not leave two topics with one name.
func (t *topicCounts) named(name string) *topicCounts {
	n := *t
	n.name = name
	return &n
}

// read reads a topic and at least one of its subscriptions. It returns the last of them if others are left for the next scrape.
func (c *counts) read(ctx context.Context, t *topicCounts, spent func() bool) (after string, failure error) {
	st, err := c.system.Topics.Status(ctx, t.name)
	delayed := 0
	if err == nil {
		delayed, _, err = c.system.Delay.Count(ctx, t.name, maxDelayed)
	}
	if queue.Is(err, queue.KindNotFound) || err == nil && st.ID() != t.id { // deleted or renamed since the listing
		delete(c.topics, t.id)
		c.listed--
		return "", nil
	}
	if err != nil {
		return "", err
	}
	t.at, t.stored, t.bytes, t.delayed, t.subscriptions = time.Now(), st.Messages, st.Bytes, delayed, len(st.Subscriptions)
	for id := range t.shown {
		if sub := st.Subscriptions[id.sub]; sub == nil || flowOf(sub) != id {
			delete(t.shown, id)
			c.room++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(st.Subscriptions)) {
		sub := st.Subscriptions[name]
		_, shown := t.shown[flowOf(sub)]
		if name <= t.after || !shown && c.room == 0 {
			continue
		}
		if after != "" && spent() {
			return after, failure
		}
		after = name
		status, err := c.system.Consume.StatusOf(ctx, st.Map, sub, consume.StatusReads)
		if err != nil {
			failure = err
			continue
		}
		var health *trigger.Health
		if sub.Trigger != nil {
			got, err := c.system.Triggers.Describe(ctx, st.Map, sub)
			if failure = cmp.Or(err, failure); err == nil {
				health = &got.Health
			}
		}
		status.Segments = nil // there may be thousands
		if t.shown[flowOf(sub)] = (subscriptionCounts{status, sub.Paused || status.TopicPaused, t.at, health}); !shown {
			c.room--
		}
	}
	return "", failure
}

// Describe implements prometheus.Collector, as an unchecked one.
func (c *counts) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *counts) Collect(out chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTimeout)
	defer cancel()
	if err := c.refresh(ctx); err != nil {
		c.logger.Warn("count the messages of topics and subscriptions", "error", err)
	}
	if c.topics == nil {
		return // 0 would say that nothing is left out
	}
	var ids []flowID
	for _, t := range c.topics {
		ids = slices.AppendSeq(append(ids, flowID{topic: t.id}), maps.Keys(t.shown))
	}
	flows, w := c.traffic.of(ids), series{out: out, descs: make(map[string]*prometheus.Desc)}
	topics, subscriptions, age := c.listed, 0, time.Duration(0)
	for _, t := range c.topics {
		if t.at.IsZero() {
			continue
		}
		w.of(t.name).topic(t, flows[flowID{topic: t.id}])
		topics, subscriptions, age = topics-1, subscriptions+t.subscriptions-len(t.shown), max(age, time.Since(t.at))
		for id, sub := range t.shown {
			w.of(t.name, id.sub).subscription(&sub, flows[id])
			age = max(age, time.Since(sub.at))
		}
	}
	w.put("spillway_metrics_omitted_topics", "Topics without series: beyond the bound, or not read yet.", float64(topics))
	w.put("spillway_metrics_omitted_subscriptions", "Subscriptions without series, of the topics that have some.", float64(subscriptions))
	w.put("spillway_metrics_age_seconds", "How long ago the stalest gauge of a topic or subscription was read.", age.Seconds())
}
