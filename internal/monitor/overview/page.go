package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Query selects a page of the overview.
type Query struct {
	// Scope limits the rows, totals and names to the topics whose own names it covers.
	Scope record.Scope
	// Subscriber returns what the caller may see of an SNS subscriber. If it is nil, rows have no subscribers.
	Subscriber SubscriberView
	// Topic, if not empty, selects one topic. Search selects the rows with that text in the name of the topic or the
	// subscription, or in the visible part of an SNS endpoint, ignoring case.
	Topic, Search string
	// Filter, if not empty, selects the rows with "problems" or with "errors". The totals ignore it.
	Filter string
	// Sort is one of sortOrders. The default is worst first.
	Sort string
	// Cursor is the NextCursor of the previous page. Limit is the maximum number of rows, at least 1.
	Cursor string
	Limit  int
}

// Page refreshes the cache if the scope's budget allows it, and returns a page of rows, worst first. A cursor is the sort
// key of a row, so it is valid in every process. A row whose rank changes between two pages may be in both or in neither.
//
// Errors: Invalid for a malformed cursor, filter or sort; the store's if the topics have never been listed.
func (c *Cache) Page(ctx context.Context, q Query) (*wire.Overview, error) {
	f, err := parseQuery(q)
	if err != nil {
		return nil, err
	}
	v := c.viewOf(viewKey{scope: q.Scope}, pageLimits(c.paidCalls))
	if !c.isPaging(v, f) && c.acquire(ctx) {
		c.refreshForPage(v, f)
	}
	c.mu.Lock()
	shown, shares, listed, more, listErr := v.snapshot(nil), v.shares, v.listedSequence != 0, v.more, v.listErr
	c.mu.Unlock()
	if !listed {
		if listErr == nil {
			listErr = &queue.Error{Op: "read overview", Kind: queue.KindUnavailable, Message: "the topics have not been listed yet"}
		}
		return nil, listErr
	}

	now := c.clock()
	index := indexTopics(shown, shares)
	rows, totals := f.apply(shown, index, now)
	page, next := f.page(rows)
	totals.MoreTopics = more
	out := &wire.Overview{Rows: make([]wire.OverviewRow, len(page)), NextCursor: next, Totals: totals}
	for i, r := range page {
		out.Rows[i] = r.render(now, q.Scope, index)
		out.Rows[i].SNS = q.Subscriber.of(r.topic, r.subscription)
	}
	return out, nil
}

const (
	// minBalance is the smallest fraction of the budget with which a refresh starts. With less, the first kinds of rows
	// would use all of it, and frequent requests would starve the others.
	minBalance = 0.1
	// A request for a later page refreshes only if no request has for laterPageIntervals intervals. The order then stays
	// the same while a client reads all pages, but a process that gets only later pages still has current rows.
	laterPageIntervals = 5
)

// isPaging reports whether a request continues a recent one. It then neither refreshes nor waits for a refresh.
func (c *Cache) isPaging(v *view, f *filter) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return f.after != nil && v.listedSequence != 0 && c.clock().Sub(v.refreshedAt) < laterPageIntervals*v.limits.interval
}

// refreshForPage spends the view's balance. Requests that waited for this refresh find little balance left, or no row
// that is due, so they share its result.
func (c *Cache) refreshForPage(v *view, f *filter) {
	defer c.release()
	c.mu.Lock()
	now, interval := c.clock(), v.limits.interval
	available := v.available(now)
	c.mu.Unlock()
	if available < minBalance {
		return
	}

	ctx, end, r := c.startRefresh(context.Background(), v)
	defer end()
	_ = r.listIfDue(ctx, interval) // Page reports the error if there is no earlier listing
	budget := max(available, r.spent()+minBalance)
	// Each step spends up to a share of what is left, so that a kind with few rows leaves more to the others.
	share := func(fraction float64) float64 { return r.share(budget, fraction) }
	r.run(ctx, share(1.0/2), changedRows)
	r.audit(ctx, share(1.0/4))
	r.run(ctx, share(1.0/2), func(t *shownTopic, s *Subscription) bool { return uncheckedRows(t, s) && f.matches(t, s) })
	r.run(ctx, share(1.0/3), r.paced(func(t *shownTopic, s *Subscription) bool { return rankOf(t, s).hasProblem() }))
	onPage := r.rowsOnPage(f)
	r.confirm(ctx, onPage, 0)
	r.run(ctx, share(1.0/2), func(t *shownTopic, s *Subscription) bool { return r.needsCheck(t) && onPage(t, s) })
	r.countShares(ctx, share(1.0/2), onPage)
	r.run(ctx, share(1), uncheckedRows)
	r.confirm(ctx, allRows, v.confirmInterval())
	r.run(ctx, share(3.0/4), r.paced(allRows)) // the rest is for a change that comes before the budget has refilled
	r.countShares(ctx, share(1), allRows)
	r.finishLater()

	c.mu.Lock()
	defer c.mu.Unlock()
	v.balance, v.refreshedAt = available-r.spent(), c.clock()
}

// rowsOnPage selects the rows of the requested page, and the dead-letter topics whose counts they show.
func (r *refresh) rowsOnPage(f *filter) selector {
	shown := r.snapshot()
	rows, _ := f.apply(shown, indexTopics(shown, r.view.shares), r.startedAt)
	page, _ := f.page(rows)
	onPage, deadLetterTopics := make(map[rowID]bool), make(map[queue.TopicID]bool)
	for _, row := range page {
		onPage[rowID{row.topic.ID, row.key.subscription}] = true
		if row.subscription != nil {
			deadLetterTopics[row.subscription.deadLetterID] = true
		}
	}
	return func(t *shownTopic, s *Subscription) bool {
		return deadLetterTopics[t.ID] || onPage[rowID{t.ID, nameOf(s)}]
	}
}

// SubscriberView converts an SNS subscriber of a topic for one caller.
type SubscriberView func(topic string, s *record.SNSSubscription, pending bool) *wire.SNSSubscriber

func (view SubscriberView) of(t *shownTopic, s *Subscription) *wire.SNSSubscriber {
	if view == nil || s == nil || s.subscriber == nil {
		return nil
	}
	return view(t.Name, s.subscriber, s.unconfirmed)
}

// filter is a parsed Query.
type filter struct {
	topic, search string
	subscriber    SubscriberView
	after         *sortKey // nil for the first page
	afterValue    int64
	limit         int
	severity      string
	order         string
}

func (f *filter) matches(t *shownTopic, s *Subscription) bool {
	return (f.topic == "" || f.topic == t.listedName) && (f.search == "" || f.finds(t, s))
}

func (f *filter) finds(t *shownTopic, s *Subscription) bool {
	in := func(text string) bool { return strings.Contains(strings.ToLower(text), f.search) }
	subscriber := f.subscriber.of(t, s)
	return in(t.listedName) || in(nameOf(s)) || subscriber != nil && in(subscriber.Protocol+":"+subscriber.Endpoint)
}

// omits reports whether a row that matches would only add noise.
func (f *filter) omits(t *shownTopic, s *Subscription, index topicIndex) bool {
	return s == nil && t.isLink() && t.Err == nil || f.standsInJobQueue(t, s, index)
}

// standsInJobQueue reports whether a row of a job queue's companion is left out, because the queue's own row is selected and says all
// that it would. That covers the subscription which a retry or a discard creates, and its reminder of the dead letters.
func (f *filter) standsInJobQueue(t *shownTopic, s *Subscription, index topicIndex) bool {
	if t.jobQueueID == "" || t.checkOf(s).Err != nil {
		return false
	}
	name, _ := jobqueue.OwnerName(t.Name)
	owner := index.byName[name]
	if owner == nil || owner.jobQueueID != t.jobQueueID {
		return false
	}
	if workers := owner.subscription(wire.JobQueueSubscription); workers == nil || workers.jobQueue == nil || !f.matches(owner, workers) {
		return false
	}
	if s == nil {
		return len(t.problems) == 0
	}
	return s.Name == redrive.DefaultSubscription && !slices.ContainsFunc(s.Problems, func(p wire.Problem) bool { return p.Code != wire.ProblemNoConsumer })
}

// pageRows is rows with a row for the topic itself if its reader groups or schedules have problems.
func (t *shownTopic) pageRows() []*Subscription {
	if len(t.problems) > 0 {
		return append([]*Subscription{nil}, t.Subscriptions...)
	}
	return t.rows()
}

// apply returns the matching rows in order, and their totals.
func (f *filter) apply(shown []shownTopic, index topicIndex, now time.Time) ([]row, wire.OverviewTotals) {
	byRank := [...][]row{rankHealthy: make([]row, 0, len(shown))}
	var totals wire.OverviewTotals
	for i := range shown {
		t := &shown[i]
		if f.topic != "" && f.topic != t.listedName {
			continue
		}
		matched, complete := false, len(t.Subscriptions) == t.SubscriptionCount
		for _, s := range t.pageRows() {
			if t.Name != t.listedName || uncheckedRows(t, s) || s == nil && !complete && t.Err == nil && len(t.problems) == 0 {
				complete = false
			} else if f.matches(t, s) && !f.omits(t, s, index) {
				r := row{topic: t, subscription: s, key: sortKey{rankOf(t, s), t.Name, nameOf(s)}}
				byRank[r.key.rank], matched = append(byRank[r.key.rank], r), true
				r.addTo(&totals, now)
			}
		}
		if matched || !complete { // the unchecked rows may match
			totals.Topics++
		}
		if !complete {
			totals.Unchecked++
		}
		if matched && t.Produced.PerSecond != nil {
			totals.ProduceRate += *t.Produced.PerSecond
		}
	}
	return f.arrange(slices.Concat(byRank[:]...), index), totals
}

// page returns the rows after the cursor, and the cursor of the next page.
func (f *filter) page(rows []row) (page []row, next string) {
	if f.after != nil {
		i, found := slices.BinarySearchFunc(rows, row{key: *f.after, value: f.afterValue}, compareRows)
		if found {
			i++
		}
		rows = rows[i:]
	}
	if len(rows) <= f.limit {
		return rows, ""
	}
	k := rows[f.limit-1].key
	return rows[:f.limit], f.cursorPrefix(rows[f.limit-1]) + fmt.Sprintf("%d %s %s", k.rank.swapForCursor(), k.topic, k.subscription)
}

// sortKey orders the rows. It has no counts, so a row moves only when it gets or loses a problem.
type sortKey struct {
	rank                rank
	topic, subscription string
}

func (k sortKey) compare(o sortKey) int {
	return cmp.Or(cmp.Compare(k.rank, o.rank), strings.Compare(k.topic, o.topic), strings.Compare(k.subscription, o.subscription))
}

// parseCursor returns nil for the empty cursor.
func parseCursor(cursor string) (*sortKey, error) {
	if cursor == "" {
		return nil, nil
	}
	if parts := strings.Split(cursor, " "); len(parts) == 3 {
		if n, err := strconv.ParseUint(parts[0], 10, 8); err == nil && rank(n) <= rankHealthy {
			return &sortKey{rank(n).swapForCursor(), parts[1], parts[2]}, nil
		}
	}
	return nil, queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
}
