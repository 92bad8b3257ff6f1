package lossreport

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// readInterval is how long the other servers' reports are cached, and readTimeout how long a caller waits for them.
	readInterval = 5 * time.Second
	readTimeout  = 2 * time.Second
	// errorPeriod is how long a loss is an error. Then it is a warning, because nothing tells when the messages were sent again.
	errorPeriod = time.Hour
	// maxTopics and maxRanges bound a response. The log has everything.
	maxTopics = 50
	maxRanges = 10
)

// TopicLoss is what a topic has lost in recent failovers.
type TopicLoss struct {
	Topic    string
	Messages uint64
	// ranges are sorted by time.
	ranges []foundRange
}

// rangeKey identifies the end of one segment on one primary, or a delayed entry.
type rangeKey struct {
	primary int64
	segment queue.SegmentID
	entry   queue.EntryID
}

type foundRange struct {
	record.LostRange
	found queue.Millis
}

// Losses returns what all servers have reported for the topics in scope, largest first. If the store fails, it returns
// what was known before.
func (r *Reporter) Losses(ctx context.Context, store meta.Store, scope record.Scope) []TopicLoss {
	r.refresh(ctx, store)
	r.mu.Lock()
	reports := slices.Concat(r.stored, r.found)
	r.mu.Unlock()
	byTopic := make(map[string]TopicLoss)
	for _, l := range slices.SortedFunc(maps.Values(mergeReports(reports, r.clock.Millis())), func(a, b foundRange) int {
		return cmp.Or(cmp.Compare(a.Since, b.Since), cmp.Compare(a.Segment, b.Segment), cmp.Compare(a.Entry, b.Entry))
	}) {
		if scope.Covers(l.Topic) {
			t := byTopic[l.Topic]
			byTopic[l.Topic] = TopicLoss{l.Topic, t.Messages + uint64(l.End-l.First), append(t.ranges, l)}
		}
	}
	return slices.SortedFunc(maps.Values(byTopic), func(a, b TopicLoss) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Topic, b.Topic))
	})
}

func (r *Reporter) refresh(ctx context.Context, store meta.Store) {
	now := r.clock.Millis()
	r.mu.Lock()
	fresh := now.Sub(r.readAt) < readInterval
	r.mu.Unlock()
	if fresh {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var reports []*record.LossReport
	for item, err := range meta.Items(ctx, store, meta.Range{PK: record.LossReportPK, Limit: meta.MaxQueryLimit, IncludeDamaged: true}) {
		if err != nil {
			r.logger.Debug("read the reports of lost messages", "error", err)
			return
		}
		if report, ok := item.Record.(*record.LossReport); ok {
			reports = append(reports, report)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stored, r.readAt = reports, now
}

// mergeReports joins the ranges that several servers have reported for the same segment. What lies between two such
// ranges is lost too.
func mergeReports(reports []*record.LossReport, now queue.Millis) map[rangeKey]foundRange {
	merged := make(map[rangeKey]foundRange)
	for _, report := range reports {
		if report.Expires <= now {
			continue
		}
		for _, l := range report.Ranges {
			key := rangeKey{report.Primary, l.Segment, l.Entry}
			other, ok := merged[key]
			if ok {
				l.First, l.End = min(l.First, other.First), max(l.End, other.End)
				l.Since, l.Until = min(l.Since, other.Since), max(l.Until, other.Until)
			}
			merged[key] = foundRange{l, max(report.Found, other.found)}
		}
	}
	return merged
}

// Problems returns a problem for each of the Losses.
func (r *Reporter) Problems(ctx context.Context, store meta.Store, scope record.Scope) (problems []wire.Problem) {
	losses := r.Losses(ctx, store, scope)
	for _, loss := range losses[:min(len(losses), maxTopics)] {
		problems = append(problems, loss.problem("the topic "+loss.Topic, r.clock.Millis()))
	}
	if len(losses) > maxTopics {
		var rest TopicLoss
		for _, loss := range losses[maxTopics:] {
			rest.Messages, rest.ranges = rest.Messages+loss.Messages, append(rest.ranges, loss.ranges...)
		}
		problems = append(problems, rest.problem(fmt.Sprintf("other topics (%d)", len(losses)-maxTopics), r.clock.Millis()))
	}
	return problems
}

func (t *TopicLoss) problem(subject string, now queue.Millis) wire.Problem {
	since, until, found := t.ranges[0].Since, t.ranges[0].Until, t.ranges[0].found
	for i := range t.ranges {
		l := &t.ranges[i]
		since, until, found = min(since, l.Since), max(until, l.Until), max(found, l.found)
	}
	severity := wire.SeverityError
	if now.Sub(found) > errorPeriod {
		severity = wire.SeverityWarning
	}
	return wire.Problem{
		Code: wire.ProblemFailoverLoss, Severity: severity, Messages: t.Messages, Since: wire.Time(found),
		Cause: fmt.Sprintf("A database failover or restore lost at least %d of the acknowledged messages of %s, sent between %s and %s: %s.",
			t.Messages, subject, since, until, t.listIDs()),
		Action: "Send those messages again, unless consumers have received them. New messages may have their IDs. " +
			`Unless the data came from a dump, run "spillway takeover" now, so that SQS and SNS reuse no more of them. ` +
			"A synchronous standby prevents a loss in a failover.",
	}
}

// listIDs names each lost ID once, although successive failovers can lose several messages that had it.
func (t *TopicLoss) listIDs() string {
	var listed []record.LostRange
	more := ""
	for i := range t.ranges {
		l, at := t.ranges[i].LostRange, len(listed)
		for j := len(listed) - 1; j >= 0; j-- {
			if other := &listed[j]; other.Segment == l.Segment && other.Entry == l.Entry && other.First < l.End && l.First < other.End {
				l.First, l.End = min(l.First, other.First), max(l.End, other.End)
				listed, at = slices.Delete(listed, j, j+1), j
			}
		}
		if at == maxRanges {
			more = ", and more in the servers' logs"
			continue
		}
		listed = slices.Insert(listed, at, l)
	}
	ids := make([]string, len(listed))
	for i := range listed {
		ids[i] = listed[i].IDs()
	}
	return strings.Join(ids, ", ") + more
}
