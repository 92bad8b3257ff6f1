package bucketowner

import (
	"context"
	"errors"
	"time"

	"github.com/spillway-mq/spillway/internal/store/copyhold"
)

// This file decides whether a store is certainly a copy, which holds back its deliveries. That takes more evidence than a closed
// gate: in doubt a store deletes nothing, but delivers.

// holdCheckTimeout bounds how long a bucket that does not respond delays deliveries.
const holdCheckTimeout = 3 * time.Second

// isCopy reports whether the store is certainly a copy. It stays one until it takes over, whatever becomes of its original.
func (g *Gate) isCopy(v *view) bool {
	return !g.isChosen(v) && (g.wasCopy(v.ledger) || g.isLeftBehind(v))
}

// wasCopy reports whether an earlier check has found a copy.
func (g *Gate) wasCopy(l *ledger) bool {
	return l.Status.Copy || g.foundCopy.Load() && g.isInherited(l)
}

// isInherited reports whether the tokens in the ledger are those of a store with another name, or of an earlier run.
func (g *Gate) isInherited(l *ledger) bool {
	return l.Current != "" && l.CommittedBy != g.stores.Identity
}

// isLeftBehind reports whether a token was published after this store was copied from its original.
func (g *Gate) isLeftBehind(v *view) bool {
	l, t := v.ledger, v.latest
	switch {
	case t == nil || t.Closed != "" || !g.isInherited(l):
		return false
	case l.CommittedBy.Name != g.stores.Identity.Name:
		return t.ID != l.Current
	}
	// With the same name, this may be an original after a restart, in whose place a snapshot has continued or taken over.
	return t.Choice == l.Choice && !l.knows(t.ID) && !g.isDisplaced(v)
}

// CheckHold implements copyhold.Check. It writes nothing, and costs the chosen store one read. A bucket that cannot be read
// shows nothing new, so the only errors are those of the metadata store and of ctx.
func (g *Gate) CheckHold(ctx context.Context) (copyhold.Verdict, error) {
	l, err := readLedger(ctx, g.stores.Meta)
	if err != nil {
		return copyhold.Verdict{}, err
	}
	isCopy := g.wasCopy(l)
	if g.isResumed(l) || !isCopy && !g.isInherited(l) {
		return copyhold.Verdict{Final: true}, nil
	}
	limited, cancel := context.WithTimeout(ctx, holdCheckTimeout)
	defer cancel()
	switch v, err := g.readTokens(limited); {
	case err == nil:
		isCopy = g.isCopy(v)
	case ctx.Err() != nil:
		return copyhold.Verdict{}, err
	}
	if !isCopy {
		return copyhold.Verdict{}, nil
	}
	g.foundCopy.Store(true)
	return copyhold.Verdict{
		Reason:  g.stores.displayName() + " is a copy, and its original has continued with bucket " + g.stores.Bucket,
		Command: "spillway resume-copy " + g.stores.commandFlags(),
	}, nil
}

func (g *Gate) isResumed(l *ledger) bool { return l.Resumed == g.stores.Identity.Name }

// ResumeDeliveries lets the store deliver even if it is a copy, or turns out to be one. It opens no gate, and writes nothing to the
// bucket. It reports false, and changes nothing, if the store cannot come to hold them back. It may be repeated.
func (g *Gate) ResumeDeliveries(ctx context.Context) (resumed bool, _ error) {
	_, err := g.update(ctx, func(_ context.Context, v *view) error {
		resumed = g.isInherited(v.ledger) && !g.isChosen(v) || g.isCopy(v)
		if !resumed {
			return errDelivers
		}
		v.ledger.Resumed = g.stores.Identity.Name
		return nil
	})
	if errors.Is(err, errDelivers) {
		return false, nil
	}
	return resumed, err
}

// errDelivers ends an update without a write.
var errDelivers = errors.New("the store never holds back its deliveries")
