package outbox

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lets cancels pass the rows that a full topic refuses. They may be behind any number of those, so the drain searches
// for them and numbers a batch of its own. That batch has only cancels and the rows that coalesce leaves out for them. It
// appends nothing, so it cannot disturb the order of a key, even if an older version continues it.

const (
	// cancelSearchInterval is the shortest pause after a search that has found nothing.
	cancelSearchInterval = maxPollInterval
	// searchCostFactor limits searches to a tenth of the time, since each reads the whole backlog.
	searchCostFactor = 10
)

// cancelSearch pages through the names that have cancels in full topics.
type cancelSearch struct {
	at time.Time
	// afterName is where the next page begins.
	afterName string
	// yielding gives the next batch to the other rows.
	yielding bool
}

// numberCancels numbers a batch of cancels that can pass refused rows, if a search is due and finds any.
func (d *Drain) numberCancels(ctx context.Context) error {
	search, began := &d.cancelSearch, d.deps.Clock()
	if search.yielding || began.Before(search.at) {
		search.yielding = false
		return nil
	}
	full := d.postponed.fullTopics()
	if len(full) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	rows, more, err := d.source.Cancels(ctx, slices.Sorted(maps.Keys(full)), search.afterName)
	now := d.deps.Clock()
	search.at = now.Add(max(cancelSearchInterval, searchCostFactor*now.Sub(began)))
	if err != nil { // a backlog that is too large to search must not stop the other topics
		if !errors.Is(ctx.Err(), context.Canceled) {
			d.warn("cannot search the outbox for cancels in full topics", "error", err)
		}
		return nil
	}
	ids := passingRows(rows, full)
	if len(ids) > 0 || more {
		search.at = now.Add(now.Sub(began))
	}
	if len(ids) == 0 {
		search.afterName = nextPage(rows, more)
		return nil
	}
	token, err := d.source.Number(ctx, d.token, ids)
	if err == nil {
		d.token, d.idle, search.yielding = token, false, true
	}
	return err
}

// nextPage returns the name after which the search continues. The rows of the last name may be incomplete, so they are read
// again unless they fill the page.
func nextPage(rows []outboxdb.Row, more bool) (afterName string) {
	if !more {
		return ""
	}
	last := rows[len(rows)-1].DedupID
	for _, row := range slices.Backward(rows) {
		if row.DedupID != last {
			return row.DedupID
		}
	}
	return last
}

// passingRows returns the sorted IDs of the rows that can be finished without appending a message. For each name, those are
// its first rows up to a cancel. topics has the topic of each name.
func passingRows(rows []outboxdb.Row, topics map[string]*catalog.Map) (ids []int64) {
	type topicAndName struct {
		topic queue.TopicID
		name  string
	}
	byName := make(map[topicAndName][]*outboxdb.Row)
	for i := range rows {
		topic := topics[rows[i].Topic]
		rows[i].Scope = scopeIn(topic, &rows[i])
		key := topicAndName{topic.ID(), rows[i].DedupID}
		byName[key] = append(byName[key], &rows[i])
	}
	for _, calls := range byName {
		// A cancel without a key may concern the row of any key, and so must not pass one.
		byKey := !slices.ContainsFunc(calls, func(row *outboxdb.Row) bool { return row.Scope != outboxdb.ScopeKey || row.Key == "" })
		if !byKey {
			ids = append(ids, passingPrefix(calls)...)
			continue
		}
		ofKey := make(map[string][]*outboxdb.Row)
		for _, row := range calls {
			ofKey[row.Key] = append(ofKey[row.Key], row)
		}
		for _, calls := range ofKey {
			ids = append(ids, passingPrefix(calls)...)
		}
	}
	slices.Sort(ids)
	return ids
}

// passingPrefix is passingRows for the rows of one name.
func passingPrefix(calls []*outboxdb.Row) (ids []int64) {
	from := 0
	for i, row := range calls {
		if row.Action != outboxdb.Cancel {
			continue
		}
		if !onlyCancels(calls[from : i+1]) {
			break
		}
		from = i + 1
	}
	for _, row := range calls[:from] {
		ids = append(ids, row.ID)
	}
	return ids
}

// onlyCancels reports whether applying some rows appends no message.
func onlyCancels(rows []*outboxdb.Row) bool {
	return !slices.ContainsFunc(coalesce(rows), func(row *outboxdb.Row) bool { return row.Action != outboxdb.Cancel })
}
