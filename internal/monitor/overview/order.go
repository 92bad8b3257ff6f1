package overview

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	sortByHarm     = "harm"
	filterProblems = "problems"
	filterErrors   = "errors"
)

var sortOrders = []string{
	sortByHarm, "name", "ready", "in_flight", "delayed", "topic_delayed", "dead_letters", "oldest_age", "produce_rate", "finish_rate",
}

// parseQuery validates a query.
func parseQuery(q Query) (*filter, error) {
	f := &filter{topic: q.Topic, subscriber: q.Subscriber, search: strings.ToLower(q.Search), severity: q.Filter, order: cmp.Or(q.Sort, sortByHarm), limit: q.Limit}
	if !slices.Contains(sortOrders, f.order) {
		return nil, queue.Invalid("sort", nil, "must be one of %s", strings.Join(sortOrders, ", "))
	}
	if q.Filter != "" && q.Filter != filterProblems && q.Filter != filterErrors {
		return nil, queue.Invalid("filter", nil, "must be %s or %s", filterProblems, filterErrors)
	}
	var err error
	key := q.Cursor
	if key != "" && f.order != sortByHarm {
		rest, sameOrder := strings.CutPrefix(key, f.order+" ")
		var value string
		value, key, _ = strings.Cut(rest, " ")
		f.afterValue, err = strconv.ParseInt(value, 10, 64)
		if err != nil || !sameOrder || key == "" {
			return nil, queue.Invalid("cursor", nil, "is not a cursor returned by a request with the same sort")
		}
	}
	f.after, err = parseCursor(key)
	return f, err
}

// cursorPrefix returns what precedes a row's key in a cursor: the order and the row's value, unless the order is the default.
func (f *filter) cursorPrefix(r row) string {
	if f.order == sortByHarm {
		return ""
	}
	return fmt.Sprintf("%s %d ", f.order, r.value)
}

// arrange takes rows that are ordered by harm, and returns those of the requested severity in the requested order.
func (f *filter) arrange(rows []row, index topicIndex) []row {
	rows = slices.DeleteFunc(rows, func(r row) bool {
		return f.severity == filterProblems && !r.key.rank.hasProblem() || f.severity == filterErrors && r.key.rank > lastErrorRank
	})
	if f.order == sortByHarm {
		return rows
	}
	for i, r := range rows {
		rows[i].value = sortValue(f.order, r, index)
		rows[i].key = sortKey{topic: r.key.topic, subscription: r.key.subscription} // only names break ties
	}
	slices.SortFunc(rows, compareRows)
	return rows
}

func compareRows(a, b row) int { return cmp.Or(cmp.Compare(b.value, a.value), a.key.compare(b.key)) }

// noValue sorts the rows that lack a value after all others.
const noValue = math.MinInt64

// sortValue returns the value by which a row is sorted, largest first. When rows are sorted by name, none has a value.
func sortValue(order string, r row, index topicIndex) int64 {
	switch order {
	case "topic_delayed":
		return int64(r.topic.Delayed)
	case "produce_rate":
		return rateValue(r.topic.Produced)
	}
	s := r.subscription
	if s == nil {
		return noValue
	}
	switch order {
	case "ready":
		return int64(s.Ready)
	case "in_flight":
		return int64(s.InFlight)
	case "delayed":
		return int64(s.Delayed)
	case "finish_rate":
		return rateValue(s.Finished)
	case "oldest_age":
		// Unlike its age, the time of a message does not grow between two pages.
		if s.HasOldest {
			return -s.ReadAt.Add(-s.OldestAge).Unix()
		}
	case "dead_letters":
		if n, _, ok := index.deadLetters(r); ok {
			return int64(n)
		}
	}
	return noValue
}

func rateValue(r Rate) int64 {
	if r.PerSecond == nil {
		return noValue
	}
	return int64(*r.PerSecond * 1000)
}
