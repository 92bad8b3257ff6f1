package record

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// formatLevelMaxAge is how long AllowsCached may take to notice that the format level was raised.
const formatLevelMaxAge = 20 * time.Second

// FormatGate is a store that refuses, with KindInvalid, every write that needs a higher format level than the data has. It
// is also the only source of the level for the services of a process. It is safe for concurrent use.
//
// The gate remembers the highest level that it has read, and makes no store call for what that level allows. A failover can
// lose a raise, so a gate must not outlive the primary of its store.
//
// While the level's record is damaged, a write that would begin to use a format fails with KindCorrupt.
//
// The key hashes of refs are optional, so the gate omits them instead of refusing the write. Refs can therefore always be
// copied: by a roll after the level's record was lost, or by a restore into storage with a lower level.
type FormatGate struct {
	meta.Store
	// InitLevel, unless nil, may give a level to a store that has none, before a write is refused. OnDamaged, unless nil, is
	// called when the level's record cannot be decoded. Both must be set before the gate is used.
	InitLevel func(context.Context) error
	OnDamaged func(context.Context, *meta.Damaged)

	clock queue.Clock
	rules formatRules

	mu sync.Mutex // guards readAt, and the writes of highest
	// readAt is when the latest successful read began.
	readAt time.Time
	// highest is 0 until the level has been read.
	highest atomic.Int64
}

// EnforceFormatLevel returns a gate that wraps s.
func EnforceFormatLevel(s meta.Store, clock queue.Clock) *FormatGate {
	return &FormatGate{Store: s, clock: clock}
}

// Allows reports whether the data has at least the level need. It notices a raise at once, so it makes one read for every
// call while the level is too low.
func (g *FormatGate) Allows(ctx context.Context, need FormatLevel) (bool, error) {
	level, err := g.Level(ctx, need)
	return level >= need, err
}

// AllowsCached is like Allows, but may return false for formatLevelMaxAge after a raise. It is for frequent requests that
// also work without the format.
func (g *FormatGate) AllowsCached(ctx context.Context, need FormatLevel) (bool, error) {
	if g.Known() >= need {
		return true, nil
	}
	g.mu.Lock()
	readAt := g.readAt
	g.mu.Unlock()
	if !readAt.IsZero() && g.clock().Sub(readAt) < formatLevelMaxAge {
		return g.Known() >= need, nil // a concurrent read may have set readAt since the first check
	}
	return g.Allows(ctx, need)
}

// Level is like Allows, but returns the level. A result that is at least need may be lower than the stored level.
func (g *FormatGate) Level(ctx context.Context, need FormatLevel) (FormatLevel, error) {
	if g.Known() < need {
		if _, err := g.ReadLevel(ctx); err != nil {
			return 0, err
		}
	}
	return g.Known(), nil
}

// Known returns the highest level that the gate has read, or FormatBase. It makes no store call.
func (g *FormatGate) Known() FormatLevel { return max(FormatLevel(g.highest.Load()), FormatBase) }

// ReadLevel always reads the stored level, for a report to an operator. After a repair has deleted the level's record, the
// result is lower than Known.
func (g *FormatGate) ReadLevel(ctx context.Context) (FormatLevel, error) {
	began := g.clock()
	level, err := ReadFormatLevel(ctx, g.Store)
	if err != nil {
		if damaged, ok := meta.AsDamaged(err); ok && g.OnDamaged != nil {
			g.OnDamaged(ctx, damaged)
		}
		return 0, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.readAt = began
	g.highest.Store(int64(max(g.Known(), level)))
	return level, nil
}

// Apply implements meta.Store.
func (g *FormatGate) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	op, err := g.admit(ctx, op)
	if err != nil {
		return meta.Result{}, err
	}
	return g.Store.Apply(ctx, op)
}

// Transact implements meta.Store.
func (g *FormatGate) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if g.Known() >= FormatLatest {
		return g.Store.Transact(ctx, ops)
	}
	admitted := make([]meta.Op, len(ops))
	for i, op := range ops {
		var err error
		if admitted[i], err = g.admit(ctx, op); err != nil {
			return nil, err
		}
	}
	return g.Store.Transact(ctx, admitted)
}

// admit returns op as it may be written, or the error with which the gate refuses it.
func (g *FormatGate) admit(ctx context.Context, op meta.Op) (meta.Op, error) {
	if g.Known() >= FormatKeyHashes {
		return op, g.Check(ctx, op)
	}
	if plain := withoutKeyHashes(op); plain != nil {
		allowed, err := g.AllowsCached(ctx, FormatKeyHashes)
		if err != nil && !queue.Is(err, queue.KindCorrupt) {
			return nil, err
		}
		if !allowed {
			op = plain
		}
	}
	return op, g.Check(ctx, op)
}

// Check returns the error with which the gate would refuse op. Work that has other effects before it writes calls it first.
func (g *FormatGate) Check(ctx context.Context, op meta.Op) error {
	if g.Known() >= FormatLatest {
		return nil
	}
	need := g.rules.requirementOf(op)
	level, err := g.LevelForWrite(ctx, need.level)
	switch {
	case queue.Is(err, queue.KindCorrupt):
		return g.checkInUse(ctx, op, need.level, err)
	case err != nil || level >= need.level:
		return err
	}
	refusal := queue.Invalid(need.name, nil, "needs format level %d, but the data has level %d; %s", need.level, level, need.level.RaiseAdvice())
	if kind := KindAt(op.Target()); kind == meta.KindGroupPosition || kind == meta.KindGroupMembers || kind == meta.KindCursor {
		// If a repair has deleted the level, members must still be able to leave, and distributed cursors to split.
		return g.checkInUse(ctx, op, need.level, refusal)
	}
	return refusal
}

// LevelForWrite is like Level, but lets InitLevel set the level of a new store.
func (g *FormatGate) LevelForWrite(ctx context.Context, need FormatLevel) (FormatLevel, error) {
	level, err := g.Level(ctx, need)
	if err != nil || level >= need || level > FormatBase || g.InitLevel == nil {
		return level, err
	}
	if err := g.InitLevel(ctx); err != nil {
		return 0, err
	}
	return g.Level(ctx, need)
}

// checkInUse returns damage, the error of the level's record, unless other records show that the store has reached the level.
// So the features in use keep working, and older programs still find nothing that they cannot read.
func (g *FormatGate) checkInUse(ctx context.Context, op meta.Op, level FormatLevel, damage error) error {
	switch op := op.(type) {
	case meta.Put:
		if op.Record.Kind() == meta.KindRateBuckets && level == FormatRateLimits {
			return nil // claims create these records, and only under a rate limit that is stored already
		}
	case ClaimUpdate: // a split replaces all of Leaves, so it repeats a distribution that the cursor keeps
	default:
		return damage
	}
	stored, err := g.Get(ctx, op.Target())
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return err
	}
	if err != nil || g.rules.requirementOf(meta.Put{Record: stored.Record}).level < level {
		return damage
	}
	return nil
}
