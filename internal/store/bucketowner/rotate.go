package bucketowner

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// RotationInterval is the interval at which the chosen store publishes a token. The gate tolerates a failover that
	// loses the commits of one interval.
	RotationInterval = 15 * time.Minute
	// MaintainInterval is the interval at which a server calls Maintain.
	MaintainInterval = time.Minute
	// rotateAfter is slightly less than RotationInterval, so that a periodic caller that is a moment early does not wait another period.
	rotateAfter = RotationInterval - MaintainInterval/2
	// successionDelay is how long after its commit a new run publishes its first token.
	successionDelay = 5 * time.Minute
	// contestWindow is how long a successor waits after its second token. A predecessor that still runs is due to rotate by then,
	// and retries every MaintainInterval, so it contests the token in time even if the bucket has only just come back.
	contestWindow = 5 * time.Minute
	// maxForks bounds token.Forks.
	maxForks = 16
)

// Maintain rotates the token of the chosen store, closes both gates if a copy has continued in its place, and stores the status for
// ReadStatus. While nothing is due, it costs one read of the metadata store. Any number of processes may call it.
func (g *Gate) Maintain(ctx context.Context) (Status, error) {
	l, err := readLedger(ctx, g.stores.Meta)
	if err != nil {
		return Status{}, err
	}
	if !g.isDue(l) {
		return l.Status, nil
	}
	return g.update(ctx, g.advance)
}

func (g *Gate) isDue(l *ledger) bool {
	stored, seen := &l.Status, g.verdict.Load()
	switch {
	case stored.State == "" || l.CheckedBy != g.stores.Identity || g.elapsed(l.CheckedAt, rotateAfter):
		return true
	case stored.NeverChosen && g.stores.CreatedByStack: // a server, which does not know that, may have stored the status
		return true
	case seen != nil && seen.at > l.CheckedAt && seen.State != stored.State:
		return true
	}
	return stored.State == StateOpen && g.elapsed(l.CommittedAt, rotateAfter) || stored.State == StateWaiting
}

// advance takes the step that is due without an operator.
func (g *Gate) advance(ctx context.Context, v *view) error {
	switch {
	case v.choosesItself():
		return g.choose(ctx, v, 0)
	case g.isChosen(v):
		return g.rotate(ctx, v)
	case g.isDisplaced(v):
		kind, _ := g.stores.owner()
		return g.publish(ctx, v, &token{Closed: fmt.Sprintf(
			"%s was restored to an earlier time, or a copy of the %s is in use with bucket %s", g.stores.displayName(), kind, g.stores.Bucket)})
	}
	return nil
}

// rotate publishes the next token if it is due, and commits another once the last one is published or belongs to an earlier run.
func (g *Gate) rotate(ctx context.Context, v *view) error {
	l, previous := v.ledger, v.latest
	if l.CommittedBy != g.stores.Identity || l.next() == previous.ID {
		g.addToken(l)
		return nil
	}
	next := &token{
		ID: l.next(), Choice: previous.Choice, TakenOverAt: previous.TakenOverAt, Forks: previous.Forks,
		Identity: g.stores.Identity, Store: g.stores.displayName(),
	}
	delay := rotateAfter
	switch {
	case previous.Identity.Run != next.Identity.Run:
		next.Probation, next.Forks, delay = true, appendBounded(previous.Forks, previous.ID, maxForks), successionDelay
	case previous.Probation:
		next.WaitMillis = contestWindow.Milliseconds()
	}
	if !g.elapsed(l.CommittedAt, delay) {
		return nil
	}
	if err := g.publish(ctx, v, next); err != nil {
		return err
	}
	g.addToken(l)
	_ = g.stores.Blob.Delete(ctx, v.listed...) // the next rotation deletes what is left
	return nil
}

// isDisplaced reports whether another store has continued from one of this store's last tokens, without an operator. Nothing shows
// which of them is the copy. A store that is merely old is not displaced, and so cannot close the gate of the original.
func (g *Gate) isDisplaced(v *view) bool {
	l, t := v.ledger, v.latest
	if t == nil || t.Closed != "" || g.isForeign(t) || t.Identity.Name != g.stores.Identity.Name {
		return false
	}
	if t.Choice != l.Choice && !l.knows(t.Choice) { // a takeover may have stopped between its token and storing the choice
		return false
	}
	return l.CommittedBy == g.stores.Identity || slices.Contains(t.Forks, l.Current) || slices.Contains(t.Forks, l.next())
}

// update applies step to a fresh view, and stores the resulting status. It starts over if another process interferes.
func (g *Gate) update(ctx context.Context, step func(context.Context, *view) error) (status Status, err error) {
	for range maxSteps {
		var v *view
		if v, err = g.read(ctx); err != nil {
			return Status{}, err
		}
		if err = step(ctx, v); err == nil {
			status, err = g.saveStatus(ctx, v)
		}
		if !mayHaveAdvanced(err) {
			return status, err
		}
	}
	return Status{}, &queue.Error{Op: "update the deletion gate", Subject: g.stores.Bucket, Kind: queue.KindUnavailable, Err: err}
}

func (g *Gate) saveStatus(ctx context.Context, v *view) (Status, error) {
	l := v.ledger
	if g.isChosen(v) {
		l.Current, l.Choice = v.latest.ID, v.latest.Choice
		l.New, l.Resumed = "", ""
	}
	l.Status, l.CheckedAt, l.CheckedBy = g.statusOf(v), v.began, g.stores.Identity
	g.verdict.Store(nil)
	return l.Status, g.save(ctx, l)
}
