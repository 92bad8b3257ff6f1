// Package seed is the source of all randomness in tests.
//
// The seed of a run is SPILLWAY_SEED, or 1 if that is not set. A test that uses it prints it when it fails. The seed
// reproduces a test's random values, but not the order of its goroutines.
package seed

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const variable = "SPILLWAY_SEED"

// TB is the part of testing.TB that *rapid.T also implements.
type TB interface {
	Cleanup(func())
	Failed() bool
	Fatalf(format string, args ...any)
	Helper()
	Logf(format string, args ...any)
	Name() string
}

// Value returns the seed of this run.
func Value(t TB) uint64 {
	t.Helper()
	return stateOf(t).seed
}

// Source returns a new stream of random bytes, which depends on the seed, the test's name, and the number of streams
// that the test has created before. It is not safe for concurrent use.
func Source(t TB) *rand.ChaCha8 {
	t.Helper()
	s := stateOf(t)
	return rand.NewChaCha8(sha256.Sum256(fmt.Appendf(nil, "%d/%s/%d", s.seed, t.Name(), s.streams.Add(1))))
}

// Stream returns a stream of random bytes that depends only on the seed and n. It is for scenarios that must draw the
// same values each time they are repeated.
func Stream(t TB, n byte) *rand.ChaCha8 {
	t.Helper()
	return rand.NewChaCha8(sha256.Sum256(fmt.Appendf(nil, "%d/%d", Value(t), n)))
}

// Rand returns a generator on a new Source. It is safe for concurrent use.
func Rand(t TB) *rand.Rand {
	t.Helper()
	return rand.New(&lockedSource{source: Source(t)}) // #nosec G404 -- test data
}

// IDs returns an ID generator on a new Source. It is safe for concurrent use.
func IDs(t TB) *queue.IDs {
	t.Helper()
	return queue.NewIDs(Source(t))
}

// Bytes returns n random bytes, which do not compress.
func Bytes(t TB, n int) []byte {
	t.Helper()
	b := make([]byte, n)
	_, _ = Source(t).Read(b) // never fails
	return b
}

// Fresh returns SPILLWAY_SEED, or a new seed if that is not set, and logs it. It is for long tests that should explore
// other cases on every run.
func Fresh(t TB) uint64 {
	t.Helper()
	seed := fromEnvironment(t, uint64(time.Now().UnixNano()&0xffffff))
	t.Logf("%s=%d", variable, seed)
	return seed
}

type state struct {
	seed    uint64
	streams atomic.Uint64
}

// states maps each running test to its *state.
//
//checks:state testing.T has no place for values of its own
var states sync.Map

func stateOf(t TB) *state {
	t.Helper()
	stored, loaded := states.LoadOrStore(t, &state{seed: fromEnvironment(t, 1)})
	s := stored.(*state)
	if !loaded {
		t.Cleanup(func() {
			states.Delete(t)
			if t.Failed() {
				t.Logf("repeat with %s=%d", variable, s.seed)
			}
		})
	}
	return s
}

func fromEnvironment(t TB, fallback uint64) uint64 {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return fallback
	}
	seed, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return seed
}

type lockedSource struct {
	mu     sync.Mutex // guards source
	source rand.Source
}

// Uint64 implements rand.Source.
func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
