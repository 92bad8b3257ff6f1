package consume

import (
	"context"
	"errors"
	"log/slog"
)

// errSubscriptionMoved means that a repair has given the subscription a new ID, so the claim needs a new pass.
var errSubscriptionMoved = errors.New("a repair has moved the subscription")

// repairCursor repairs a cursor that segmentTurn.read found beyond its head. If that moves the subscription, it returns
// errSubscriptionMoved.
func (g *claimGroup) repairCursor(ctx context.Context, turn *segmentTurn) error {
	// The repair outlasts a caller that cancels, because the evidence is gone once the head has overtaken the cursor.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), coalescedTimeout)
	defer cancel()
	result, err := g.s.Repairer.RepairCursors(ctx, g.m, g.sub, turn.seg)
	if err != nil || !result.Moved {
		return err
	}
	for _, r := range result.Rewinds {
		g.s.Logger.LogAttrs(ctx, slog.LevelError, "a cursor was beyond the end of its segment and has been moved back",
			slog.String("topic", g.m.Name), slog.String("subscription", g.sub.Name), slog.String("segment", string(r.Segment)),
			slog.Uint64("cursor", uint64(r.Next)), slog.Uint64("end", uint64(r.End)), slog.Uint64("redelivered_from", uint64(r.From)))
	}
	if _, err := g.s.Catalog.Refresh(ctx, g.m); err != nil { // a dispatcher keeps its own map
		return err
	}
	return errSubscriptionMoved
}
