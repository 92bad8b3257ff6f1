package reconcile

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/pkg/client"
)

// KeepUnfinished returns the context for a declaration's change of a topic. With it, a lower retention applies only if a complete
// dry run finds no unfinished message that it would drop.
func KeepUnfinished(ctx context.Context, c *client.Client, topic string) context.Context {
	return topics.WithRetentionGuard(ctx, func(limits client.Retention) bool {
		effect, err := c.DryRunTopic(ctx, topic, client.TopicChange{Update: &client.TopicPatch{Retention: &limits}})
		return err == nil && !effect.Unfinished && !effect.More
	})
}

// KeptRetentionWarning describes the pending retention of a topic.
func KeptRetentionWarning(topic string, pending *client.Retention) string {
	return fmt.Sprintf("the topic %s keeps its retention, because the declared one would drop unfinished messages; to apply it anyway: %s",
		topic, diagnose.RetentionKeptProblem(topic, pending).Command)
}

// pendingKeys returns the keys of the limits in a topic's pending retention, which may be nil.
func pendingKeys(pending *client.Retention) (keys []string) {
	if pending != nil && isPositive(pending.Age) {
		keys = append(keys, "retention-age", "MessageRetentionPeriod")
	}
	if pending != nil && isPositive(pending.Bytes) {
		keys = append(keys, "retention-bytes")
	}
	return keys
}

func (r *resource) namesRetention() bool {
	return r.namesLimit != nil && (r.namesLimit("retention-age") || r.namesLimit("retention-bytes"))
}

// applyGuarded makes the change, and that of a topic or queue under KeepUnfinished. It takes the limits that stay pending
// out of the change, and warns about them. If warn is nil, there is no guard.
func (a *appliedChange) applyGuarded(ctx context.Context, c apiClient, write func(context.Context, apiClient) error, warn func(Item, string)) error {
	if warn == nil || !a.namesRetention() {
		return write(ctx, c)
	}
	if err := write(KeepUnfinished(ctx, c.Client, a.name), c); err != nil {
		return err
	}
	t, err := c.GetTopic(ctx, a.name)
	if err != nil {
		return err
	}
	kept := pendingKeys(t.PendingRetention)
	if !slices.ContainsFunc(kept, a.namesLimit) {
		return nil
	}
	warn(a.item(), a.Where()+": "+KeptRetentionWarning(a.name, t.PendingRetention))
	a.changes = slices.DeleteFunc(a.changes, func(difference string) bool {
		key, _, _ := strings.Cut(difference, ":")
		return slices.Contains(kept, key)
	})
	if a.action == "changed" && len(a.changes) == 0 {
		a.action = ""
	}
	return nil
}

// endPending ends the pending limits of a topic for whose keys ends is true, by setting them to what they are.
func endPending(ctx context.Context, c apiClient, topic string, ends func(key string) bool) error {
	age, bytes := ends("retention-age"), ends("retention-bytes")
	if !age && !bytes {
		return nil
	}
	t, err := c.GetTopic(ctx, topic)
	if err != nil || !slices.ContainsFunc(pendingKeys(t.PendingRetention), ends) {
		return err
	}
	var named client.Retention
	if age {
		named.Age = t.Config.Retention.Age
	}
	if bytes {
		named.Bytes = t.Config.Retention.Bytes
	}
	return errorOf(c.UpdateTopic(KeepUnfinished(ctx, c.Client, topic), topic, client.TopicPatch{Retention: &named}))
}

// endRemovedPending ends the pending limits whose keys were removed from an item's entry, unless another entry has taken them over.
func (d Declarations) endRemovedPending(ctx context.Context, c apiClient, item Item, removed fingerprints) error {
	return endPending(ctx, c, item.Name, func(key string) bool {
		_, isRemoved := removed[key]
		if key == "retention-age" && item.Kind == Queue {
			_, isRemoved = removed["MessageRetentionPeriod"]
		}
		return isRemoved && !slices.ContainsFunc(d, func(r *resource) bool { return r.name == item.Name && r.namesLimit != nil && r.namesLimit(key) })
	})
}
