package storeformat

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// checkMaxAge is how long Guard relies on a check. It is shorter than the compactor's schedule, so that each of its runs checks.
const checkMaxAge = 4 * time.Minute

// Guard returns a store that checks the number before its first call, and again when that check is old. It stamps a lower number
// before the call goes on. It is for Lambda functions, which have neither a start that may use the store nor a heartbeat.
//
// A newer format, or a running server that cannot read this one, fails every call with KindUnavailable, because the request is not
// at fault and succeeds once the upgrade is complete.
func Guard(s meta.Store, clock queue.Clock, ids *queue.IDs, logger *slog.Logger) meta.Store {
	return &guard{Store: s, clock: clock, ids: ids, logger: logger}
}

type guard struct {
	meta.Store
	clock  queue.Clock
	ids    *queue.IDs
	logger *slog.Logger
	// checkedAt is when the last successful check began, in milliseconds.
	checkedAt atomic.Int64
}

func (g *guard) check(ctx context.Context) error {
	now := g.clock.Millis()
	if now.Sub(queue.Millis(g.checkedAt.Load())).Abs() < checkMaxAge {
		return nil
	}
	needed, err := NeedsStamp(ctx, g.Store)
	if needed {
		err = g.stamp(ctx, now)
	}
	if err == nil {
		g.checkedAt.Store(int64(now))
	}
	if refusal, ok := errors.AsType[*queue.Error](err); ok && errors.Is(err, ErrNewer) {
		refusal.Kind = queue.KindUnavailable
	}
	return err
}

func (g *guard) stamp(ctx context.Context, now queue.Millis) error {
	var previous record.FormatNumber
	err := RequireSupport(ctx, g.Store, now.Time())
	if err == nil {
		previous, err = Stamp(ctx, g.Store, g.ids)
	}
	if err != nil {
		// The cause is not wrapped: the caller would take an unknown outcome or a failed condition for that of its own write.
		return &queue.Error{Op: "stamp the format", Kind: queue.KindUnavailable, Message: err.Error()}
	}
	LogStamp(ctx, g.logger, previous)
	return nil
}

func (g *guard) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if err := g.check(ctx); err != nil {
		return meta.Item{}, err
	}
	return g.Store.Get(ctx, key)
}

func (g *guard) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if err := g.check(ctx); err != nil {
		return nil, err
	}
	return g.Store.GetAll(ctx, keys)
}

func (g *guard) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if err := g.check(ctx); err != nil {
		return meta.Page{}, err
	}
	return g.Store.Query(ctx, q)
}

func (g *guard) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if err := g.check(ctx); err != nil {
		return meta.Result{}, err
	}
	return g.Store.Apply(ctx, op)
}

func (g *guard) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := g.check(ctx); err != nil {
		return nil, err
	}
	return g.Store.Transact(ctx, ops)
}
