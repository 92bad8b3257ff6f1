package stacks

import (
	"context"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
)

// A table that is restored without CarryOver has lost the versions since the restored time. An event with such a version looks like the
// duplicate of a Delete whose version is already released, so the provider remembers the versions that it has retired.

// retiredVersions is the kind of the claim with a resource's retired versions. It has no layers.
const retiredVersions reconcile.Kind = "retired"

// maxRetired is more than the deployments of a resource during the six hours in which Lambda repeats an event.
const maxRetired = 100

func (op *operation) retiredMarker() reconcile.Item {
	return reconcile.Item{Kind: retiredVersions, Name: string(op.who)}
}

// retire records that a version is about to be released.
func (op *operation) retire(ctx context.Context, id string) error {
	if op.isRetired(id) {
		return nil
	}
	return op.claims.update(ctx, op.retiredMarker(), func(c *claim) error {
		c.Retired = append(c.Retired[max(len(c.Retired)+1-maxRetired, 0):], digest(id))
		c.RetiredAt = op.now
		return nil
	})
}

func (op *operation) isRetired(id string) bool {
	return slices.Contains(op.claims.get(op.retiredMarker()).Retired, digest(id))
}

// pruneRetired forgets the versions of resources that were removed long ago. A later event makes up for a failure.
func (op *operation) pruneRetired(ctx context.Context) {
	for _, marker := range op.claims.ofKind(retiredVersions) {
		isOld := func(c *claim) bool { return op.now.Sub(c.RetiredAt) >= rollbackWindow }
		if !isOld(marker) || len(op.claims.withLayer(func(l *layer) bool { return string(l.Owner) == marker.Name })) > 0 {
			continue
		}
		_ = op.claims.update(ctx, marker.Item, func(c *claim) error {
			if isOld(c) {
				c.Retired = nil
			}
			return nil
		})
	}
}

// isLost reports whether the provider has given out a physical ID of which the table has no trace.
func (op *operation) isLost(id string) bool {
	// Older data has no retired versions, but an ID shows which version it has replaced.
	known := op.versions(func(v version) bool {
		return v.ID == id || !v.isPending() && strings.HasPrefix(v.ID, op.event.successorPrefix(id))
	})
	applied := op.applied()
	return strings.HasPrefix(id, string(op.who)+versionSeparator) && len(known) == 0 && applied.ID != id && applied.Replaces != id && !op.isRetired(id)
}

// removeLost handles the Delete of a lost version. That of an update has replaced all versions in the table, so it removes those. It
// deletes no data, because the template that asks for that may not have declared the same items.
//
// A lost first version removes nothing. Its creation may simply have failed, and the table's versions are then those of a retained resource.
func (op *operation) removeLost(ctx context.Context, id string) error {
	restored := op.versions(func(version) bool { return true })
	if len(restored) > 0 && !strings.HasPrefix(id, op.event.successorPrefix("")) {
		op.noticef("the table was restored to a time before the last update of this resource, so the declarations of that time were removed, "+
			"and no data was deleted%s", listed("; if another resource has taken over one of these, change its Revision: ", op.ownExclusive()))
		if err := op.markApplied(ctx); err != nil {
			return err
		}
		for _, v := range restored {
			if err := op.release(ctx, v.ID, releaseOptions{restored: true}); err != nil {
				return err
			}
		}
	}
	if err := op.reportUnrecorded(ctx); err != nil {
		return err
	}
	return op.retire(ctx, id)
}

// reportUnrecorded names the triggers and schedules of a lost version that still exist.
func (op *operation) reportUnrecorded(ctx context.Context) error {
	items := op.ownExclusive()
	// The declarations of a failed creation may be invalid.
	if p, err := parseProperties(op.event.ResourceProperties); err == nil {
		declared, _ := reconcile.ReadInline("Declarations", p.declarations, op.account, nil)
		for _, e := range declared.Entries() {
			if op.claims.get(e.Item).isExclusive() || e.Kind == reconcile.SNSSubscription {
				items = append(items, e.Item)
			}
		}
	}
	var existing []reconcile.Item
	for _, item := range items {
		now, err := op.read(ctx, item, "")
		if err != nil {
			return err
		}
		if now.Exists {
			existing = append(existing, item)
		}
	}
	if len(existing) > 0 {
		op.noticef("%s: the table has no record that this deployment declared them, because it failed or the table was restored; "+
			"delete them by hand if nothing else needs them", listed("kept ", existing))
	}
	return nil
}

// ownExclusive returns the triggers and schedules that the resource declares.
func (op *operation) ownExclusive() (items []reconcile.Item) {
	for _, c := range op.claims.withLayer(func(l *layer) bool { return l.Owner == op.who && l.configuresItem() }) {
		if c.isExclusive() {
			items = append(items, c.Item)
		}
	}
	return items
}

// listed returns the prefix and the items, or "" if there are none.
func listed(prefix string, items []reconcile.Item) string {
	if len(items) == 0 {
		return ""
	}
	var names []string
	for _, item := range items {
		names = append(names, "the "+item.String())
	}
	return prefix + dependents.Abridge(sortedSet(names), maxNamed, ", ")
}
