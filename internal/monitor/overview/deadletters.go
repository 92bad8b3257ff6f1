package overview

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file counts each subscription's share of its dead-letter topic. Only the overview's pages need that, and only while the topic
// has unfinished messages.

// maxShareAge is how long a share is reused while the counts of its dead-letter topic stay the same. Changes can cancel out.
const maxShareAge = 5 * time.Minute

// rowID identifies a row across renames.
type rowID struct {
	topic        queue.TopicID
	subscription string
}

// deadLetterCounts are the values of a dead-letter topic whose change makes its shares due.
type deadLetterCounts struct {
	topic              queue.TopicID
	stored, unfinished uint64
}

// share is a subscription's share, as it was counted at a time.
type share struct {
	backlog.DeadLetterShare
	of deadLetterCounts
	at time.Time
}

// deadLetterCounts returns the counts of a row's dead-letter topic. ok is false if they are not known.
func (x topicIndex) deadLetterCounts(s *Subscription) (_ deadLetterCounts, ok bool) {
	dead := x.deadLetterTopic(s)
	if dead == nil {
		return deadLetterCounts{}, false
	}
	unfinished, ok := dead.unfinished()
	if s.jobQueue != nil && s.jobQueue.Retried {
		unfinished = 0
	}
	return deadLetterCounts{dead.ID, dead.Stored, unfinished}, ok
}

// deadLetters returns the number of a row's dead letters that remain. ok is false if it is not known.
func (x topicIndex) deadLetters(r row) (messages uint64, upperBound, ok bool) {
	counts, ok := x.deadLetterCounts(r.subscription)
	sh := x.shares[rowID{r.topic.ID, r.subscription.Name}]
	switch {
	case !ok || counts.unfinished == 0:
		return 0, false, ok
	case sh.of != counts:
		return counts.unfinished, true, true
	case sh.Partial:
		return counts.unfinished - min(counts.unfinished, sh.Others), sh.Others > 0 || x.sources[counts.topic] > 1, true
	}
	return sh.Own, false, true
}

// countShares counts the shares of the selected rows that are due, until spent reaches limit. A row whose count fails keeps showing
// an upper bound.
func (r *refresh) countShares(ctx context.Context, limit float64, selected selector) {
	shown := r.snapshot()
	index := indexTopics(shown, r.view.shares)
	shares := make(map[rowID]share)
	var due []row
	for i := range shown {
		t := &shown[i]
		for _, s := range t.Subscriptions {
			counts, ok := index.deadLetterCounts(s)
			if !ok || counts.unfinished == 0 {
				continue
			}
			id := rowID{t.ID, s.Name}
			old := index.shares[id]
			shares[id] = old
			if selected(t, s) && (old.of != counts || r.startedAt.Sub(old.at) >= maxShareAge) {
				due = append(due, row{topic: t, subscription: s})
			}
		}
	}
	var mu sync.Mutex // guards shares
	r.forEach(ctx, limit, len(due), func(i int) {
		t, s := due[i].topic, due[i].subscription
		if n, err := r.countShare(ctx, t.listedName, s.Name, index.deadLetterTopic(s).listedName); err == nil {
			counts, _ := index.deadLetterCounts(s)
			mu.Lock()
			defer mu.Unlock()
			shares[rowID{t.ID, s.Name}] = share{n, counts, r.startedAt}
		}
	})
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	r.view.shares = shares
}

func (r *refresh) countShare(ctx context.Context, topic, subscription, deadLetterTopic string) (backlog.DeadLetterShare, error) {
	source, err := r.Catalog.Open(ctx, topic)
	if err != nil {
		return backlog.DeadLetterShare{}, err
	}
	dead, err := r.Catalog.Open(ctx, deadLetterTopic)
	if err != nil {
		return backlog.DeadLetterShare{}, err
	}
	return r.Diagnose.Backlog.CountDeadLetters(ctx, source, subscription, dead)
}
