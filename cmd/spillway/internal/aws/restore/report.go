package restore

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/restorewindow"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Change says whether a topic or a subscription is in only one of the tables. It is empty if it is in both.
type Change string

// The changes.
const (
	// Gone means that only the old table has it, and Back that only the new one does.
	Gone Change = "gone"
	Back Change = "back"
)

// TopicLoss is the effect of a restore on one topic.
type TopicLoss struct {
	Topic  string `json:"topic"`
	Change Change `json:"change,omitempty"`
	// Lost counts the messages that only the old table has got. It lacks those of which the old table has no trace left, because
	// their topic or segment was deleted.
	Lost uint64 `json:"lost"`
	// Expired counts the restored messages whose own expiry, or that of their payload record, has passed since the restored time.
	Expired       uint64             `json:"expired,omitempty"`
	Subscriptions []SubscriptionLoss `json:"subscriptions,omitempty"`
}

// SubscriptionLoss is the effect of a restore on one subscription.
type SubscriptionLoss struct {
	Subscription string `json:"subscription"`
	Change       Change `json:"change,omitempty"`
	// Redelivered counts the messages that are waiting in the new table, and no longer in the old one.
	Redelivered uint64 `json:"redelivered"`
}

// serverMaxAge is how long a server counts as running after its last heartbeat.
const serverMaxAge = 2 * time.Minute

// report compares the old table, which the stack no longer writes, with the snapshot of the new one.
func (r *run) report(ctx context.Context) error {
	j := r.journal
	table, err := r.describeTable(ctx, j.OldTable)
	if err != nil {
		return err
	}
	j.OldTableDeleted = table == nil
	if j.OldTableDeleted {
		return nil
	}
	r.Progress("comparing the tables")
	old, err := r.scanContents(ctx, r.oldStores, j.OldTable, time.Time{})
	if err != nil {
		return err
	}
	j.Topics, j.Servers = j.compare(old.snapshot()), nil
	for _, server := range old.servers {
		if r.Clock().Sub(server.Heartbeat.Time()) <= serverMaxAge {
			j.Servers = append(j.Servers, cmp.Or(server.Address, server.ID))
		}
	}
	recovery, err := r.readRecovery(ctx, j.OldTable)
	if err != nil {
		return err
	}
	j.OldTableCost = unusedTableCost(table, recovery != nil)
	window, err := r.readBucketWindow(ctx, j.Bucket)
	if err == nil && window.Days != restorewindow.Forever {
		j.GoBackUntil = j.Prepared.Add(max(time.Duration(window.Days)*day-restoreMargin, 0)).UTC().Truncate(time.Second)
	}
	return err
}

// compare returns the topics that differ between old and the journal's snapshot.
func (j *journal) compare(old snapshot) (losses []TopicLoss) {
	// A topic that was declared since the restored time is created again, with another ID.
	recreated := map[string]queue.TopicID{}
	for id, topic := range j.Snapshot {
		if old[id] == nil && topic.Created >= queue.MillisOf(j.Started) {
			recreated[topic.Name] = id
		}
	}
	unmatched := maps.Clone(j.Snapshot)
	for id, topic := range old {
		if j.Snapshot[id] == nil {
			id = recreated[topic.Name]
		}
		losses = append(losses, j.compareTopic(topic, j.Snapshot[id]))
		delete(unmatched, id)
	}
	for _, topic := range unmatched {
		losses = append(losses, j.compareTopic(nil, topic))
	}
	losses = slices.DeleteFunc(losses, func(l TopicLoss) bool { return l.Change == "" && l.Lost+l.Expired == 0 && len(l.Subscriptions) == 0 })
	slices.SortFunc(losses, func(a, b TopicLoss) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Change, b.Change))
	})
	return losses
}

// compareTopic compares two states of a topic, of which one may be nil.
func (j *journal) compareTopic(old, restored *topicSnapshot) TopicLoss {
	loss := TopicLoss{Topic: cmp.Or(restored, old).Name, Change: changeOf(old != nil, restored != nil)}
	old, restored = cmp.Or(old, &topicSnapshot{}), cmp.Or(restored, &topicSnapshot{})
	// A delayed message that was promoted since is in a segment of the old table, but is not lost.
	sent := old.Delayed
	for id, end := range old.Ends {
		sent += uint64(end - min(end, j.Common[id]))
	}
	loss.Lost, loss.Expired = sent-min(sent, restored.Delayed), restored.Expired
	names := slices.AppendSeq(slices.Collect(maps.Keys(old.Unfinished)), maps.Keys(restored.Unfinished))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		waitingInOld, inOld := old.Unfinished[name]
		waiting, inRestored := restored.Unfinished[name]
		sub := SubscriptionLoss{Subscription: name, Change: changeOf(inOld, inRestored)}
		for id, ranges := range waiting {
			if common := j.Common[id]; common > 0 {
				shared := rangeset.Intersect(ranges, []record.OffsetRange{{Lo: 0, Hi: common}})
				sub.Redelivered += uint64(rangeset.Len(rangeset.Subtract(shared, waitingInOld[id])))
			}
		}
		if sub.Change != "" || sub.Redelivered > 0 {
			loss.Subscriptions = append(loss.Subscriptions, sub)
		}
	}
	return loss
}

func changeOf(inOld, inRestored bool) Change {
	switch {
	case !inRestored:
		return Gone
	case !inOld:
		return Back
	}
	return ""
}
