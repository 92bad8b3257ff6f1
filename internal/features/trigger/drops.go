package trigger

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A dropped message stays in its topic until retention removes it, so a seek can recover it. This file records the
// position for that seek, and logs the command.

// dropLogInterval is the length of the periods in each of which a subscription logs only its first drop.
const dropLogInterval = 10 * time.Minute

// replayPoint is a time that precedes a series of dropped messages, and every message that was unfinished when the series
// began. A seek to it therefore skips nothing.
type replayPoint struct {
	// subscription is the ID that the subscription had at the last drop. A seek replaces that ID.
	subscription queue.SubscriptionID
	from         queue.Millis
}

// replayPointOf returns the stored point. Without one, only the subscription's creation is known to be early enough.
func replayPointOf(st *record.TriggerState, sub *record.Subscription) replayPoint {
	id, text, _ := strings.Cut(st.Advisory.Get(record.ReplayPointTag), " ")
	from, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return replayPoint{sub.ID, sub.Created}
	}
	return replayPoint{queue.SubscriptionID(id), queue.Millis(from)}
}

// replayFrom returns Health.ReplayFrom and Health.MaybeReplayed.
func replayFrom(st *record.TriggerState, sub *record.Subscription) (from queue.Millis, maybeReplayed bool) {
	point := replayPointOf(st, sub)
	if st.Drops.Messages == 0 || point.subscription != sub.ID {
		return 0, false
	}
	return point.from, st.Advisory.Get(record.ReplayPointTag) == "" && sub.Modified > st.Drops.Last
}

// ReplayCommand returns the command line that delivers a subscription's messages again from a given time.
func ReplayCommand(topic, subscription string, from queue.Millis) string {
	if strings.HasPrefix(topic, "-") || strings.HasPrefix(subscription, "-") {
		return fmt.Sprintf("spillway subscription seek --to %s -- %s %s", from, topic, subscription)
	}
	return fmt.Sprintf("spillway subscription seek %s %s --to %s", topic, subscription, from)
}

// dropNotice is what a step logs after its commit.
type dropNotice struct {
	record.TriggerDrops
	from queue.Millis
}

// recordDrops updates the replay point in next, the state that counts a step's drops. It returns the notice to log, or nil.
// That decision rests on the stored state, so that it also limits the log of dispatchers in short-lived processes.
func (f *Forwarder) recordDrops(ctx context.Context, s *step, before record.TriggerDrops, next *record.TriggerState) *dropNotice {
	stored, now := replayPointOf(next, f.sub), next.Drops.Last
	// Drops that retention has removed would only make the replay longer.
	kept := cmp.Or(f.Source.Topic.Config.Retention.Consumed, 24*time.Hour)
	newSeries := stored.subscription != f.sub.ID || now.Sub(before.Last) >= kept
	point := stored
	if newSeries {
		point = replayPoint{f.sub.ID, f.oldestUnfinished(ctx)}
	}
	for _, item := range s.items { // a producer's clock may be behind
		point.from = min(point.from, item.source.Visible)
	}
	if encoded := fmt.Sprintf("%s %d", point.subscription, point.from); encoded != next.Advisory.Get(record.ReplayPointTag) {
		// If the section is full, replayPointOf has a fallback.
		next.Advisory, _ = next.Advisory.With(record.ReplayPointTag, encoded)
	}
	if !newSeries && !now.Time().Truncate(dropLogInterval).After(before.Last.Time()) {
		return nil
	}
	return &dropNotice{next.Drops, point.from}
}

// oldestUnfinished returns when the subscription's oldest unfinished message became visible, or the subscription's
// creation if that cannot be read.
func (f *Forwarder) oldestUnfinished(ctx context.Context) queue.Millis {
	e, err := f.service.Backlog.Examine(ctx, f.Source, f.sub, backlog.StatusReads)
	if err != nil || !e.Status.HasOldest || len(e.Damaged) > 0 {
		return f.sub.Created
	}
	return e.Now.Add(-e.Status.OldestAge)
}

func (f *Forwarder) logDrops(ctx context.Context, n *dropNotice) {
	f.service.Logger.WarnContext(ctx, "undeliverable messages were dropped; fix the endpoint, and replay them while the topic has them",
		"topic", f.Source.Name, "subscription", f.sub.Name, "total", n.Messages, "reason", n.Reason,
		"command", ReplayCommand(f.Source.Name, f.sub.Name, n.from))
}
