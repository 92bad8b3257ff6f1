package stacks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// appliedUpdate is the kind of a claim that marks a pending update as completely applied.
const appliedUpdate reconcile.Kind = "update"

// operation handles one event.
type operation struct {
	*Provider
	event  Event
	who    owner
	now    queue.Millis
	claims *claims
	logger *slog.Logger

	mu      sync.Mutex
	notices []string
}

func (p *Provider) newOperation(e Event) *operation {
	store, ids, clock, _ := p.sys.Shared()
	return &operation{
		Provider: p, event: e, who: e.owner(), now: clock.Millis(), claims: &claims{store: store, ids: ids},
		logger: p.logger.With("resource", e.owner()),
	}
}

func (op *operation) noticef(format string, args ...any) {
	op.mu.Lock()
	defer op.mu.Unlock()
	op.notices = append(op.notices, fmt.Sprintf(format, args...))
}

// run makes one attempt, and returns the resource's physical ID.
func (op *operation) run(ctx context.Context) (id string, _ error) {
	if err := op.claims.load(ctx); err != nil {
		return "", err
	}
	switch op.event.RequestType {
	case "Create":
		return op.create(ctx)
	case "Update":
		return op.update(ctx)
	}
	if err := op.delete(ctx); err != nil {
		return "", err
	}
	op.pruneLeftovers(ctx)
	op.pruneRetired(ctx)
	return op.event.givenVersion(), nil
}

// create leaves the layers of a retained resource with the same name in place, until an update has succeeded.
func (op *operation) create(ctx context.Context) (id string, _ error) {
	if err := op.adoptClaims(ctx, string(op.who), nil); err != nil {
		return "", err
	}
	for _, retained := range op.versions(version.isPending) {
		if err := op.confirm(ctx, retained.ID); err != nil {
			return "", err
		}
	}
	next := op.newVersion("")
	if err := op.apply(ctx, next); err != nil {
		return "", err
	}
	op.reportDeferred(next.ID, "from a retained resource with this name, after the next update")
	return next.ID, nil
}

func (op *operation) update(ctx context.Context) (id string, _ error) {
	previous := op.event.givenVersion()
	next := op.newVersion(previous)
	if len(op.versions(func(v version) bool { return v.ID == next.ID && !v.isPending() })) > 0 {
		return next.ID, nil // a duplicate that arrives after the cleanup
	}
	if err := op.adoptClaims(ctx, previous, op.event.OldResourceProperties); err != nil {
		return "", err
	}
	if op.isLost(previous) && len(op.versions(func(v version) bool { return v.ID != next.ID })) > 0 {
		op.noticef("the table was restored to a time before the last deployment of this resource, so a rollback returns to the declarations "+
			"of that time%s", listed(", with ", op.ownExclusive()))
	}
	// The event's ID shows the outcome of the last update, even if its cleanup never came.
	if err := op.confirm(ctx, previous); err != nil {
		return "", err
	}
	if err := op.rollBack(ctx, func(v version) bool { return v.ID != next.ID }); err != nil {
		return "", err
	}
	// A failed update keeps its ID, so CloudFormation rolls it back with another update.
	inForce := op.versions(func(v version) bool { return v.ID == previous })
	known := len(inForce) > 0 || strings.Contains(previous, next.Properties) // empty declarations have no layers
	if known && !slices.ContainsFunc(inForce, func(v version) bool { return v.Properties != next.Properties }) {
		return previous, nil
	}
	if err := op.apply(ctx, next); err != nil {
		// Do not wait for the rollback, which another version of the provider handles after a failed upgrade.
		if op.applied().ID != next.ID && exit.CodeOf(err) != exit.Unavailable {
			err = errors.Join(err, op.rollBack(ctx, version.isPending))
		}
		return "", err
	}
	if len(inForce) > 0 && !inForce[0].First {
		if err := op.cleanUp(ctx, version{ID: previous}, next.ID); err != nil {
			return "", err
		}
	}
	op.reportDeferred(next.ID, "when the update has succeeded (with UpdateReplacePolicy: Retain, at the next update)")
	return next.ID, op.markApplied(ctx, &layer{version: next})
}

func (op *operation) delete(ctx context.Context) error {
	id := op.event.givenVersion()
	if err := op.adoptClaims(ctx, id, op.event.ResourceProperties); err != nil {
		return err
	}
	if op.isLost(id) {
		return op.removeLost(ctx, id)
	}
	if err := op.retire(ctx, id); err != nil {
		return err
	}
	if winner := op.applied(); winner.Replaces == id {
		if err := op.confirm(ctx, winner.ID); err != nil {
			return err
		}
		if err := op.cleanUp(ctx, winner, ""); err != nil {
			return err
		}
		if !op.isRecent(winner) { // a restore may have brought back an update that was rolled back, and this event is the removal
			op.noticef("finished an update of %s, so its declarations are in force%s", winner.At, listed(", with ", op.ownExclusive()))
		}
		return op.markApplied(ctx)
	}
	if err := op.rollBack(ctx, func(v version) bool { return v.Replaces == id }); err != nil {
		return err
	}
	found := op.versions(func(v version) bool { return v.ID == id })
	if len(found) == 0 && !strings.HasPrefix(id, string(op.who)) {
		// CloudFormation makes up an ID for a creation that has sent no response.
		id = op.newVersion("").ID
		found = op.versions(func(v version) bool { return v.ID == id })
	}
	if op.applied().ID == id {
		if err := op.markApplied(ctx); err != nil {
			return err
		}
	}
	confirmed := filter(found, func(v version) bool { return !v.isPending() })
	switch {
	case len(found) == 0:
		return nil
	case len(confirmed) == 0:
		if err := op.rollBack(ctx, func(v version) bool { return v.ID == id }); err != nil {
			return err
		}
		op.noticef("undid the last update, so the previous declarations are in force%s", listed(", with ", op.ownExclusive()))
		return nil
	}
	return op.remove(ctx, confirmed[0])
}

// remove releases the version that is in force.
func (op *operation) remove(ctx context.Context, v version) error {
	if err := op.confirm(ctx, v.ID); err != nil {
		return err
	}
	how := releaseOptions{rollback: v.First && op.isRecent(v), deleteData: op.event.deletesData()}
	if !how.rollback {
		for _, older := range op.versions(func(other version) bool { return other.ID != v.ID && other.At <= v.At }) {
			if err := op.release(ctx, older.ID, releaseOptions{}); err != nil {
				return err
			}
		}
	}
	return op.release(ctx, v.ID, how)
}

// cleanUp finishes an update that has succeeded: it does what that has deferred, and releases the earlier versions. If
// CloudFormation has skipped the cleanup, the next update calls it with its own ID as pending.
func (op *operation) cleanUp(ctx context.Context, winner version, pending string) error {
	if err := op.applyDeferred(ctx, winner.ID, pending); err != nil {
		return err
	}
	for _, older := range op.versions(func(v version) bool { return v.ID != winner.ID && v.ID != pending }) {
		if err := op.release(ctx, older.ID, releaseOptions{deleteData: winner.DeleteData && older.ID == winner.Replaces}); err != nil {
			return err
		}
	}
	return nil
}

// rollBack releases the pending versions that match.
func (op *operation) rollBack(ctx context.Context, match func(version) bool) error {
	if v := op.applied(); v.ID != "" && match(v) {
		if err := op.markApplied(ctx); err != nil {
			return err
		}
	}
	for _, v := range op.versions(func(v version) bool { return v.isPending() && match(v) }) {
		// Data goes only with the rollback itself. A later template may declare it, and a missing cleanup means that it is retained.
		ownRollback := v.ID == op.event.givenVersion() || v.Properties == digest(op.event.OldResourceProperties) ||
			v.Properties == digest(op.event.ResourceProperties)
		if err := op.release(ctx, v.ID, releaseOptions{rollback: true, deleteData: v.DeleteData && ownRollback}); err != nil {
			return err
		}
	}
	return nil
}

// confirm records that an update has succeeded.
func (op *operation) confirm(ctx context.Context, id string) error {
	return forEach(op.claims.withLayer(func(l *layer) bool { return l.ID == id && l.isPending() }), func(c *claim) error {
		return op.claims.updateLayer(ctx, c.Item, id, func(_ *claim, l *layer) { l.Replaces = "" })
	})
}

// newVersion returns the version with the event's properties. An earlier attempt may have begun it.
func (op *operation) newVersion(previous string) version {
	e := op.event
	prefix := e.versionPrefix(previous)
	if begun := op.versions(func(v version) bool { return strings.HasPrefix(v.ID, prefix) }); len(begun) > 0 {
		return begun[0]
	}
	return version{
		Owner: op.who, ID: e.versionAfter(previous), Properties: digest(e.ResourceProperties), At: op.now, First: previous == "",
		Replaces: previous, DeleteData: e.deletesData(),
	}
}

// versions returns the resource's versions that match, oldest first. One appears twice if its layers disagree, as they do after
// an interrupted confirm.
func (op *operation) versions(match func(version) bool) (found []version) {
	own := func(l *layer) bool { return l.Owner == op.who && match(l.version) }
	for _, c := range op.claims.withLayer(own) {
		for _, l := range filter(c.Layers, own) {
			if !slices.Contains(found, l.version) {
				found = append(found, l.version)
			}
		}
	}
	slices.SortFunc(found, func(a, b version) int { return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.ID, b.ID)) })
	return found
}

func (op *operation) isRecent(v version) bool { return op.now.Sub(v.At) < rollbackWindow }

func (op *operation) appliedMarker() reconcile.Item {
	return reconcile.Item{Kind: appliedUpdate, Name: string(op.who)}
}

// applied returns the update that awaits its outcome, or the zero value.
func (op *operation) applied() version {
	if layers := op.claims.get(op.appliedMarker()).Layers; len(layers) > 0 {
		return layers[0].version
	}
	return version{}
}

// markApplied sets the result of applied, or clears it without a layer.
func (op *operation) markApplied(ctx context.Context, update ...*layer) error {
	return op.claims.update(ctx, op.appliedMarker(), func(c *claim) error {
		c.Layers = update
		return nil
	})
}
