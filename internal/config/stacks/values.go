package stacks

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (op *operation) read(ctx context.Context, item reconcile.Item, topic queue.TopicID) (settings.State, error) {
	return settings.Read(ctx, op.sys, item, topic)
}

func (op *operation) defaults(ctx context.Context, item reconcile.Item) (settings.Values, error) {
	return settings.Defaults(ctx, item, op.dryRunOptions())
}

func (op *operation) dryRunOptions() dryrun.Options {
	return dryrun.Options{Retention: op.options.Retention, MaxBacklogBytes: op.options.MaxBacklogBytes}
}

// write sets the values that differ from the item's state, and logs their names.
func (op *operation) write(ctx context.Context, item reconcile.Item, now settings.State, values settings.Values) error {
	values = maps.Clone(values)
	maps.DeleteFunc(values, func(name, value string) bool { return value == now.Values[name] })
	if len(values) == 0 || now.Topic == nil && item.Kind != reconcile.Link {
		return nil
	}
	r := requestOf(ctx)
	r.restoring = true
	restoring := context.WithValue(ctx, requestKey{}, r)
	lowersRetention := now.Topic != nil && len(now.Values.Shortened(values)) > 0
	if lowersRetention {
		restoring = reconcile.KeepUnfinished(restoring, op.client, now.Topic.Name)
	}
	if err := settings.Write(restoring, op.sys, item, now, values); err != nil {
		return err
	}
	if lowersRetention {
		if err := op.omitKept(ctx, item, now, values); err != nil || len(values) == 0 {
			return err
		}
	}
	action := "changed"
	if settings.IsSingleValue(item.Kind) && values[string(item.Kind)] == "" {
		action = "deleted"
	}
	op.logger.InfoContext(auditlog.Mark(ctx), "configuration: "+action, string(item.Kind), path.Join(item.Name, item.Part),
		"settings", strings.Join(slices.Sorted(maps.Keys(values)), ", "), "caller", r.caller)
	return nil
}

// omitKept reports a retention that a write has left pending, and removes it from the written values.
func (op *operation) omitKept(ctx context.Context, item reconcile.Item, before settings.State, values settings.Values) error {
	after, err := op.read(ctx, item, before.TopicID())
	if err != nil || after.Topic == nil {
		return err
	}
	if pending := topics.ExportLimits(after.Topic.Topic.PendingRetention()); pending != nil {
		op.noticef("%s", reconcile.KeptRetentionWarning(after.Topic.Name, pending))
		maps.DeleteFunc(values, func(name, _ string) bool { return after.Values[name] == before.Values[name] })
	}
	return nil
}

// endPendingRetention withdraws a topic's pending retention when the last layer that declares a retention is released.
func (op *operation) endPendingRetention(ctx context.Context, r *releasedLayer) error {
	declares := func(l *layer) bool { return slices.ContainsFunc(l.Declared, settings.IsRetention) }
	if !declares(r.removed) || slices.ContainsFunc(r.Layers, declares) ||
		slices.ContainsFunc(op.claims.overlapping(r.Item, r.removed.TopicID), func(c *claim) bool {
			return slices.ContainsFunc(c.Layers, func(l *layer) bool { return l.ID != r.removed.ID && declares(l) })
		}) {
		return nil
	}
	now, err := op.read(ctx, r.Item, r.removed.TopicID)
	if err != nil || now.Topic == nil || now.Topic.Topic.PendingRetention() == (topics.Retention{}) {
		return err
	}
	stored := now.Topic.Topic.Config.Retention
	patch := client.TopicPatch{Retention: &client.Retention{Age: new(stored.Age.Seconds()), Bytes: &stored.Bytes}}
	if _, err := op.sys.Topics.Update(reconcile.KeepUnfinished(ctx, op.client, now.Topic.Name), now.Topic.Name, patch); !isRefusal(err) {
		return err
	}
	return nil
}

// writeOrReport is like write, but turns a refusal into a notice: manual changes can contradict a value, and a failed rollback
// would block the stack.
func (op *operation) writeOrReport(ctx context.Context, item reconcile.Item, now settings.State, values settings.Values) error {
	if err := op.write(ctx, item, now, values); !isRefusal(err) {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if err := op.write(ctx, item, now, settings.Values{name: values[name]}); isRefusal(err) {
			op.noticef("could not set the %s of the %s: %s", name, item, exit.Line(err, ""))
		} else if err != nil {
			return err
		}
	}
	return nil
}

// isRefusal reports whether repeating the request would fail again.
func isRefusal(err error) bool {
	code := exit.CodeOf(err)
	return code == exit.Usage || code == exit.NotFound || code == exit.Conflict && !queue.Is(err, queue.KindConflict) || queue.Is(err, queue.KindDenied)
}

// protectMessages removes the values that would shorten a retention although no template asks for that. With allowHarmless, they
// stay if they drop none of the stored messages.
func (op *operation) protectMessages(ctx context.Context, item reconcile.Item, now settings.State, values settings.Values, allowHarmless bool) error {
	shortened := now.Values.Shortened(values)
	if len(shortened) == 0 || now.Topic == nil {
		return nil
	}
	if allowHarmless && !slices.Contains(shortened, settings.ResultRetention) { // the dry run does not cover the results
		patch, err := values.TopicPatch()
		if err != nil {
			return err
		}
		effect, err := op.client.DryRunTopic(ctx, now.Topic.Name, client.TopicChange{Update: &patch})
		if err == nil && effect.Stored == 0 && !effect.More || err != nil && !isRefusal(err) {
			return err
		}
	}
	maps.DeleteFunc(values, func(name, _ string) bool { return slices.Contains(shortened, name) })
	op.noticef("the %s did not get its earlier %s back, which could drop messages", item, strings.Join(shortened, " and "))
	return nil
}

// laterDeclarer returns the first layer of a later version than l that declares a value through an overlapping item, or nil.
func (op *operation) laterDeclarer(item reconcile.Item, name string, l *layer) (reconcile.Item, *layer) {
	for _, c := range op.claims.overlapping(item, l.TopicID) {
		if later := first(c.Layers, func(other *layer) bool {
			return other.At > l.At && other.matchesTopic(l.TopicID) && other.declares(name)
		}); later != nil {
			return c.Item, later
		}
	}
	return item, nil
}
