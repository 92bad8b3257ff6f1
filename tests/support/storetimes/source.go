package storetimes

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// Source is one caller's random number generator. It is safe for concurrent use, but the samples of concurrent calls
// then depend on their order.
type Source struct {
	mu  sync.Mutex // guards rng
	rng *rand.Rand
}

// NewSource returns a Source that is determined by a seed and a caller number.
func NewSource(seed, caller uint64) *Source {
	return &Source{rng: rand.New(rand.NewPCG(seed, caller))} // #nosec G404 -- repeatable
}

func (s *Source) draw(c *Curve) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return c.Draw(s.rng)
}

// jitter returns a random duration between d/2 and d.
func (s *Source) jitter(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return d/2 + time.Duration(s.rng.Int64N(int64(d/2)))
}

type sourceKey struct{}

// With returns a context whose store calls draw from s instead of the store's fallback Source.
func With(ctx context.Context, s *Source) context.Context {
	return context.WithValue(ctx, sourceKey{}, s)
}

func sourceOf(ctx context.Context, fallback *Source) *Source {
	if s, ok := ctx.Value(sourceKey{}).(*Source); ok {
		return s
	}
	return fallback
}
