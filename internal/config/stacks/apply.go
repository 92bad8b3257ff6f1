package stacks

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// apply validates and applies the event's declarations as a new version. An update defers what it could not undo.
func (op *operation) apply(ctx context.Context, v version) error {
	wanted, err := parseProperties(op.event.ResourceProperties)
	if err != nil {
		return err
	}
	ctx = context.WithValue(ctx, requestKey{}, request{
		caller: requestOf(ctx).caller, skipFunctionCheck: wanted.skipFunctionCheck, permittedAt: time.Now().Add(permissionDelay),
	})
	declared, err := op.readDeclarations(ctx, v, wanted.declarations)
	if err != nil {
		return err
	}
	// Drop the ignored deletions now, but store the new bindings only if the declarations are valid.
	if declared, err = declared.BindDeletions(ctx, overlaymeta.New(op.claims.store), op.warn); err != nil {
		return err
	}
	unwanted := op.unwanted(v, declared)
	immediate, err := op.validate(ctx, v, declared, unwanted)
	if err != nil {
		return err
	}
	if _, err := declared.BindDeletions(ctx, op.claims.store, nil); err != nil {
		return err
	}
	t := &tracker{operation: op, version: v}
	if v.isPending() {
		if t.deferred, err = op.deferRetention(ctx, immediate); err != nil {
			return err
		}
	}
	_, deletedNow := immediate.SplitDeletions()
	for _, item := range deletedNow {
		unwanted[item] = cmp.Or(unwanted[item], drops)
	}
	err = forEach(slices.Collect(maps.Keys(unwanted)), func(item reconcile.Item) error {
		return t.recordUnwanted(ctx, item, unwanted[item], slices.Contains(deletedNow, item))
	})
	if err != nil {
		return err
	}
	return immediate.ApplyTracked(ctx, op.api, op.logger, t)
}

func (op *operation) warn(_ reconcile.Item, warning string) { op.noticef("%s", warning) }

// readDeclarations parses the text. The entries also reset the settings that the resource's previous version had, or that
// are left over, unless another resource declares them.
func (op *operation) readDeclarations(ctx context.Context, v version, text string) (reconcile.Declarations, error) {
	declared, err := reconcile.ReadInline("Declarations", text, op.account, nil)
	if err != nil {
		return nil, err
	}
	earlier := make(reconcile.Settings)
	for _, e := range declared.Entries() {
		c := op.claims.get(e.Item)
		if own := filter(c.Layers, func(l *layer) bool { return l.Owner == op.who && l.ID != v.ID && l.usesItem() }); len(own) > 0 {
			earlier[e.Item] = filter(own[len(own)-1].Keys, func(key string) bool { return !c.othersDeclare(key, op.who) })
		} else if c.Leftover != nil {
			now, err := op.read(ctx, e.Item, "")
			if err != nil {
				return nil, err
			}
			resets := c.leftoverResets(v, settings.Names(e.Kind, e.Settings...), now.Values)
			earlier[e.Item] = filter(c.Leftover.Keys, func(key string) bool {
				return c.Leftover.TopicID == now.TopicID() &&
					slices.ContainsFunc(settings.Names(e.Kind, key), func(name string) bool { _, ok := resets[name]; return ok })
			})
		}
	}
	return reconcile.ReadInline("Declarations", text, op.account, earlier)
}

// unwanted returns the items that the version drops or deletes.
func (op *operation) unwanted(v version, declared reconcile.Declarations) map[reconcile.Item]role {
	roles := make(map[reconcile.Item]role)
	for _, c := range op.claims.withLayer(func(l *layer) bool { return l.Owner == op.who && l.ID != v.ID && l.usesItem() }) {
		roles[c.Item] = drops
	}
	for _, e := range declared.Entries() {
		delete(roles, e.Item)
	}
	_, deleted := declared.SplitDeletions()
	for _, item := range deleted {
		roles[item] = deletes
	}
	return roles
}

// validate makes the dry runs, and returns the entries to apply before the outcome of the deployment is known.
func (op *operation) validate(ctx context.Context, v version, declared reconcile.Declarations, unwanted map[reconcile.Item]role) (
	immediate reconcile.Declarations, _ error,
) {
	if err := op.validateExclusive(ctx, declared); err != nil {
		return nil, err
	}
	options := op.options
	options.CheckChange, options.Warn = op.validateChange, op.warn
	immediate = declared
	if v.isPending() {
		immediate, _ = declared.SplitDeletions()
	}
	err := immediate.DryRun(ctx, op.claims.store, options, nil)
	if exit.CodeOf(err) == exit.Usage {
		// A forward cannot wait for the cleanup if a new one would form a cycle with it. A rollback restores it.
		forwards, readErr := op.unwantedForwards(ctx, unwanted)
		if readErr != nil || len(forwards) == 0 {
			return nil, cmp.Or(readErr, err)
		}
		declared, immediate = declared.WithoutTriggers(forwards), immediate.WithoutTriggers(forwards)
		err = immediate.DryRun(ctx, op.claims.store, options, nil)
	}
	if err == nil && len(declared) > len(immediate) {
		err = declared.DryRun(ctx, op.claims.store, options, nil)
	}
	return immediate, err
}

// unwantedForwards returns the forwards that the cleanup of this or another resource would delete.
func (op *operation) unwantedForwards(ctx context.Context, unwanted map[reconcile.Item]role) (forwards []reconcile.Item, _ error) {
	candidates := maps.Clone(unwanted)
	for _, c := range op.claims.matching(func(c *claim) bool { return len(c.current()) == 0 }) {
		candidates[c.Item] = cmp.Or(candidates[c.Item], drops)
	}
	for item, role := range candidates {
		if item.Kind != reconcile.Trigger || role == drops && op.claims.get(item).othersDeclare(string(item.Kind), op.who) {
			continue
		}
		switch t, err := op.client.GetTrigger(ctx, item.Name, item.Part); {
		case queue.Is(err, queue.KindNotFound):
		case err != nil:
			return nil, err
		case t.Forward != nil:
			forwards = append(forwards, item)
		}
	}
	return forwards, nil
}

// validateExclusive returns an error if another stack declares one of the triggers or schedules. One that someone has
// deleted is free again, which is the way out if that stack is gone.
func (op *operation) validateExclusive(ctx context.Context, declared reconcile.Declarations) error {
	for _, e := range declared.Entries() {
		if conflict := op.claims.get(e.Item).checkExclusive(op.who); conflict != nil {
			if now, err := op.read(ctx, e.Item, ""); err != nil || now.Exists {
				return cmp.Or(err, conflict)
			}
		}
	}
	return nil
}

func (c *claim) checkExclusive(who owner) error {
	for _, other := range c.current() {
		if c.isExclusive() && other.Owner.stack() != who.stack() {
			return exit.Usagef("the %s is declared by another stack, as %s; remove it there first, or by hand if that stack is gone",
				c.Item, other.Owner)
		}
	}
	return nil
}

// validateChange returns an error if another stack declares the setting. Otherwise each deployment would overwrite the other.
func (op *operation) validateChange(item reconcile.Item, key string) error {
	for _, other := range op.claims.get(item).current() {
		if other.Owner.stack() != op.who.stack() && slices.Contains(other.Keys, key) {
			return exit.Usagef("another stack declares a different %s for the %s, as %s; remove the setting here or there", key, item, other.Owner)
		}
	}
	return nil
}
