package bucketowner

import (
	"context"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TakeOver makes this store the chosen one, at any format level, and closes the gates of all others. It may be repeated.
//
// It does not wait. If another store may still be deleting, the gate has StateWaiting for up to DrainTime.
func (g *Gate) TakeOver(ctx context.Context) error {
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error { return g.choose(ctx, v, v.began) }, g.isChosen)
}

// Suspend closes the gates of all stores of the bucket, until one of them takes over. Running deletions end within DrainTime.
// reason is a clause that users see. Suspend may be repeated.
func (g *Gate) Suspend(ctx context.Context, reason string) error {
	isSuspended := func(v *view) bool { return v.latest != nil && v.latest.Closed == reason }
	return g.replaceToken(ctx, func(ctx context.Context, v *view) error {
		if isSuspended(v) {
			return nil
		}
		return g.publish(ctx, v, &token{Closed: reason})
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

// choose publishes a token that no other store knows. takenOverAt is 0 unless this is a takeover.
func (g *Gate) choose(ctx context.Context, v *view, takenOverAt queue.Millis) error {
	t := &token{Identity: g.stores.Identity, Store: g.stores.displayName(), TakenOverAt: takenOverAt}
	if current := g.judge(v); v.latest != nil && !current.Deletes() {
		wait := DrainTime
		if v.latest.Closed != "" {
			wait -= max(g.stores.Clock.Millis().Sub(v.latest.At), 0)
		}
		t.WaitMillis = max(wait, 0).Milliseconds()
	}
	l := v.ledger
	if !v.isNew() || l.next() == "" { // the servers of a new deployment all publish the same token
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
