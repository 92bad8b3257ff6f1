package bucketowner

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TakeOver makes this store the chosen one, and closes the gates of all others. It may be repeated.
//
// It does not wait. If another store may still be deleting, the gate has StateWaiting for up to DrainTime.
func (g *Gate) TakeOver(ctx context.Context) error {
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error { return g.choose(ctx, v, v.began) }, g.isChosen)
}

// TakeOverUnlessSuspended is like TakeOver, but returns the error of Status.CheckTakeover while a restore is unfinished.
func (g *Gate) TakeOverUnlessSuspended(ctx context.Context) error {
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error {
		status := g.judge(v)
		if err := status.CheckTakeover(); err != nil {
			return err
		}
		return g.choose(ctx, v, v.began)
	}, g.isChosen)
}

// CheckTakeover returns Conflict if a takeover would let a store delete the objects that an unfinished restore needs.
func (s *Status) CheckTakeover() error {
	if !s.Suspended {
		return nil
	}
	return &queue.Error{
		Op: "take over", Kind: queue.KindConflict,
		Message: "a takeover could delete objects that the restored table needs, so use --ignore-restore only if the stack no longer exists: " + s.Advice(),
	}
}

// Suspend closes the gates of all stores of the bucket, until one of them takes over. Running deletions end within DrainTime.
// reason is a clause that users see, and resume is the command that resumes the restore, if there is one. Suspend may be repeated.
func (g *Gate) Suspend(ctx context.Context, reason, resume string) error {
	isSuspended := func(v *view) bool { return v.latest != nil && v.latest.Closed == reason && v.latest.Resume == resume }
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error {
		if isSuspended(v) {
			return nil
		}
		return g.publish(ctx, v, &token{Closed: reason, Resume: resume})
	}, isSuspended)
}

// replaceToken runs step, which publishes a token, and verifies the result: see publish.
func (g *Gate) replaceToken(ctx context.Context, step func(context.Context, *view) error, done func(*view) bool) error {
	if _, err := g.update(ctx, step); err != nil {
		return err
	}
	v, err := g.read(ctx)
	if err != nil || done(v) {
		return err
	}
	return &queue.Error{
		Op: "update the deletion gate", Subject: g.stores.Bucket, Kind: queue.KindConflict,
		Message: "another store has changed it at the same time; try again",
	}
}

// choose publishes a token that no other store knows. takenOverAt is 0 for the first choice of an original.
func (g *Gate) choose(ctx context.Context, v *view, takenOverAt queue.Millis) error {
	t := &token{Identity: g.stores.Identity, Store: g.stores.displayName(), TakenOverAt: takenOverAt, WaitMillis: g.drainTime(v).Milliseconds()}
	l := v.ledger
	if !v.choosesItself() || l.next() == "" { // the servers of a new deployment all publish the same token
		g.addToken(l)
		if err := g.save(ctx, l); err != nil {
			return err
		}
	}
	t.ID, t.Choice = l.next(), l.next()
	if err := g.publish(ctx, v, t); err != nil {
		return err
	}
	g.addToken(l)
	return nil
}

// drainTime returns for how long the deletions of other stores may still be running.
func (g *Gate) drainTime(v *view) time.Duration {
	t, current, now := v.latest, g.judge(v), g.stores.Clock.Millis()
	switch {
	case t == nil || current.Deletes() || g.isUnusedCopy(v):
		return 0
	case t.Closed != "":
		return max(DrainTime-max(now.Sub(t.At), 0), 0)
	case t.ID == t.Choice && current.Until != 0: // a repeated takeover
		return min(max(current.Until.Sub(now), 0), DrainTime)
	}
	return DrainTime
}
