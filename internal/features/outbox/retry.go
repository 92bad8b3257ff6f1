package outbox

import (
	"context"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// topicCheckInterval is how often the topics of rejected rows are checked for changes.
	topicCheckInterval = time.Second
	// maxTopicChecks and topicCheckTime limit one round of checks, since an application may use any number of wrong names.
	maxTopicChecks = 20
	topicCheckTime = 50 * time.Millisecond
	// topicCheckTimeout keeps a topic that does not respond from blocking the batches of the others.
	topicCheckTimeout = 2 * time.Second
	// relistInterval is how often the names are read again, to forget those whose rows are gone.
	relistInterval = time.Minute
)

// topicSettings is everything about a topic that decides whether it accepts a row. The zero value matches no topic.
type topicSettings struct {
	id     queue.TopicID
	state  record.TopicState
	fence  string
	config record.TopicConfig
}

func settingsOf(topic *catalog.Map) topicSettings {
	if topic == nil {
		return topicSettings{}
	}
	return topicSettings{topic.ID(), topic.Topic.State, topic.Topic.FencingTokenHash, topic.Topic.Config}
}

// retries tracks the names that have rejected rows, to retry those when their topic appears or changes, or when their
// delivery time comes within max_delay. It is not stored: a process that begins to drain does not know why rows were rejected,
// so it retries them once if their topic exists.
type retries struct {
	names             map[string]*rejectedName
	checkAt, relistAt time.Time
}

type rejectedName struct {
	// settings are those under which all rows were rejected. They are zero if they are unknown or differ between rows.
	settings topicSettings
	// held means that some rows wait only because order matters on the topic.
	held bool
	// marking means that the rows above markedID remain to be marked for a retry.
	marking  bool
	markedID int64
	checkAt  time.Time
	// nextDelivery is the earliest delivery time of the rows that were further ahead than maxDelay. It is zero if there are none.
	nextDelivery time.Time
	maxDelay     time.Duration
}

// noteRejection records that a row is rejected. topic is nil if the name leads to none.
func (r *retries) noteRejection(name string, topic *catalog.Map, held bool) {
	n := r.names[name]
	switch {
	case n == nil:
		n = &rejectedName{settings: settingsOf(topic)}
		r.names[name] = n
	case !reflect.DeepEqual(n.settings, settingsOf(topic)):
		n.settings = topicSettings{}
	}
	n.held = n.held || held
}

// noteTooEarly adds to noteRejection that the row's delivery time is further ahead than its topic allows.
func (r *retries) noteTooEarly(name string, deliverAt time.Time, maxDelay time.Duration) {
	n := r.names[name]
	if n.nextDelivery.IsZero() || deliverAt.Before(n.nextDelivery) {
		n.nextDelivery = deliverAt
	}
	n.maxDelay = maxDelay
}

// retryRejected marks rejected rows for another attempt if that may succeed now. It runs between batches.
func (d *Drain) retryRejected(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, now := &d.retries, d.deps.Clock()
	if now.Before(r.checkAt) {
		return nil
	}
	if !now.Before(r.relistAt) {
		if err := d.listRejected(ctx); err != nil {
			return err
		}
		r.relistAt = now.Add(relistInterval)
	}
	r.checkAt = now.Add(topicCheckInterval)
	names := slices.SortedFunc(maps.Keys(r.names), func(a, b string) int { return r.names[a].checkAt.Compare(r.names[b].checkAt) })
	deadline := d.deps.Clock().Add(topicCheckTime)
	for _, name := range names[:min(len(names), maxTopicChecks)] {
		n := r.names[name]
		if n.checkAt.After(d.deps.Clock()) || d.deps.Clock().After(deadline) {
			break
		}
		d.checkTopic(ctx, name, n)
		if err := d.retryInRange(ctx, name, n); err != nil {
			return err
		}
		if !n.marking {
			continue
		}
		lastID, more, err := d.source.RetryTopic(ctx, name, n.markedID)
		if err != nil {
			return err
		}
		n.markedID, n.marking = lastID, more
		if more {
			r.checkAt, n.checkAt = now, time.Time{}
		}
	}
	return nil
}

// retryInRange marks the rows whose delivery time has come within max_delay.
func (d *Drain) retryInRange(ctx context.Context, name string, n *rejectedName) error {
	limit := d.deps.Clock().Add(n.maxDelay)
	if n.nextDelivery.IsZero() || n.nextDelivery.After(limit) {
		return nil
	}
	next, err := d.source.RetryDeliveries(ctx, name, n.nextDelivery, limit)
	if err == nil {
		n.nextDelivery = next
	}
	return err
}

func (d *Drain) listRejected(ctx context.Context) error {
	listed, err := d.source.RejectedTopics(ctx)
	if err != nil {
		return err
	}
	names := make(map[string]*rejectedName, len(listed))
	for _, name := range listed {
		names[name] = d.retries.names[name]
		if names[name] == nil {
			names[name] = new(rejectedName)
		}
	}
	d.retries.names = names
	return nil
}

// checkTopic begins a retry if the topic of a name exists, and has changed since the rows were rejected.
func (d *Drain) checkTopic(ctx context.Context, name string, n *rejectedName) {
	began := d.deps.Clock()
	n.checkAt = began
	if !d.scope.Covers(name) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, topicCheckTimeout)
	defer cancel()
	changed := func(topic *catalog.Map) (bool, error) {
		if same := reflect.DeepEqual(n.settings, settingsOf(topic)); !same || !n.held {
			return !same, nil
		}
		ordered, err := d.orderMatters(ctx, topic)
		return !ordered, err
	}
	var retry bool
	topic, err := d.deps.Catalog.Open(ctx, name)
	if err == nil {
		retry, err = changed(topic)
	}
	switch {
	case err != nil: // a later check tries again
		n.checkAt = began.Add(slowFailureFactor * d.deps.Clock().Sub(began))
	case retry:
		*n = rejectedName{settings: settingsOf(topic), marking: true, markedID: math.MinInt64, checkAt: began}
	}
}

// orderMatters reports whether a consumer of a topic could depend on the order of a key's messages.
func (d *Drain) orderMatters(ctx context.Context, topic *catalog.Map) (bool, error) {
	if strings.HasSuffix(topic.Name, ".fifo") || topic.Topic.Config.Compaction == record.LatestPerKey || len(topic.DamagedSubscriptions) > 0 {
		return true, nil
	}
	for _, sub := range topic.Subscriptions {
		if sub.OrderedByKey() {
			return true, nil
		}
	}
	groups := record.ReaderGroupsAfter(topic.ID(), "")
	groups.IncludeDamaged = true
	for item, err := range meta.Items(ctx, d.deps.Meta, groups) {
		if err != nil {
			return false, err
		}
		if g, ok := item.Record.(*record.ReaderGroup); !ok || g.Deleted == 0 {
			return true, nil
		}
	}
	return false, nil
}
