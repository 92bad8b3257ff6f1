package bucketowner

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// DrainTime is how long after the closing of a gate its deletions may still be running.
	DrainTime = time.Minute
	// cancelAfter is how long after the start of its check a deletion is canceled. The rest of DrainTime is for a request that is
	// then in transit, and for the difference between two clocks.
	cancelAfter = 45 * time.Second
	// verdictTTL is how long the result of a check is reused. The rest of cancelAfter is for the deletion.
	verdictTTL = 20 * time.Second
	// keysPerDelete is how many objects a store without bulk deletes can delete in that time.
	keysPerDelete = 250
)

// ErrGateClosed is the cause of the error for a call that the gate has refused. Nothing was changed.
var ErrGateClosed = errors.New("refused by the deletion gate")

// IsOpen reports whether the store may delete. It reuses a recent check. A nil Gate is always open.
func (g *Gate) IsOpen(ctx context.Context) (bool, error) {
	if g == nil {
		return true, nil
	}
	v, err := g.recentVerdict(ctx)
	return err == nil && v.Deletes(), err
}

// TakenOverAt returns the time of the last TakeOver, or 0 if there was none. It reuses a recent check. g may be nil.
func (g *Gate) TakenOverAt(ctx context.Context) (queue.Millis, error) {
	if g == nil {
		return 0, nil
	}
	v, err := g.recentVerdict(ctx)
	if err != nil {
		return 0, err
	}
	return v.takenOverAt, nil
}

func (g *Gate) recentVerdict(ctx context.Context) (*verdict, error) {
	if v := g.verdict.Load(); v != nil && !g.elapsed(v.at, verdictTTL) {
		return v, nil
	}
	return g.check(ctx)
}

// Guard returns a store whose Delete and AbortMultipart, and whose Put of a Parquet file, fail with KindFenced and the cause
// ErrGateClosed unless the gate is open. A nil Gate returns bucket itself.
func (g *Gate) Guard(bucket blob.Store) blob.Store {
	if g == nil {
		return bucket
	}
	return &guarded{Store: bucket, gate: g}
}

// GuardRestore is like Guard, but also passes calls while no store was ever chosen. It is only for an unfinished restore that has
// begun with an empty bucket, and starts over. The bucket then gets its first token before any server can use it.
func (g *Gate) GuardRestore(bucket blob.Store) blob.Store {
	return &guarded{Store: bucket, gate: g, restoring: true}
}

type guarded struct {
	blob.Store
	gate      *Gate
	restoring bool
}

// Delete implements blob.Store.
func (s *guarded) Delete(ctx context.Context, keys ...string) error {
	for chunk := range slices.Chunk(keys, keysPerDelete) {
		if err := s.whileOpen(ctx, func(ctx context.Context) error { return s.Store.Delete(ctx, chunk...) }); err != nil {
			return err
		}
	}
	return nil
}

// AbortMultipart implements blob.Store.
func (s *guarded) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	return s.whileOpen(ctx, func(ctx context.Context) error { return s.Store.AbortMultipart(ctx, up) })
}

// Put implements blob.Store. The key of a Parquet file is the only one that a copy could give to other content.
func (s *guarded) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	if strings.HasPrefix(key, blob.PrefixFiles) {
		if _, err := s.pass(ctx); err != nil {
			return blob.Info{}, err
		}
	}
	return s.Store.Put(ctx, key, r, want)
}

// whileOpen calls remove if the gate is open, and cancels it in time for DrainTime.
func (s *guarded) whileOpen(ctx context.Context, remove func(context.Context) error) error {
	v, err := s.pass(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, v.at.Add(cancelAfter).Sub(s.gate.stores.Clock.Millis()))
	defer cancel()
	return remove(ctx)
}

func (s *guarded) pass(ctx context.Context) (*verdict, error) {
	v, err := s.gate.recentVerdict(ctx)
	if err != nil || v.Deletes() || s.restoring && v.NeverChosen {
		return v, err
	}
	return nil, &queue.Error{Op: "change bucket", Subject: s.gate.stores.Bucket, Kind: queue.KindFenced, Message: v.Advice(), Err: ErrGateClosed}
}
