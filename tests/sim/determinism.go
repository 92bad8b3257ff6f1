package sim

import (
	"cmp"
	"context"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync"
	"time"
	"unsafe"

	"github.com/petermattis/goid"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// runToken lets only one goroutine run at a time. When several goroutines wake together (on a timer, a lock or a shared
// load), the Go runtime would decide which one gets the next lock or leads the next shared load, and the run would not
// be repeatable. So a goroutine that does not hold the token blocks until the scheduler grants it, which it does in
// the order of the ops. Goroutines wait for the token when they read the clock, generate an ID, check the op's context,
// begin or end a store call, or call keylock.Yield.
//
// Only world.quiesce grants the token, and nobody holds it when quiesce returns. A holder could otherwise run in the middle of a
// step if the runtime preempts the scheduler, or between two timers that are due at the same instant.
//
// A context that is derived from the op's does not wait for the token when it is checked. Code that waits for another
// goroutine must therefore call keylock.Yield before it uses shared state, such as a cache. The race detector
// randomizes the order of runnable goroutines, so run TestSameSeedSameHistory with -race to find a missing call.
type runToken struct {
	mu       sync.Mutex // guards the fields below
	holder   int64      // a goroutine ID
	waiting  []*tokenWaiter
	released bool
}

type tokenWaiter struct {
	label   string
	id      int64
	granted chan struct{}
}

// wait blocks until the calling goroutine holds the token.
func (b *runToken) wait(label string, id int64) {
	if label == scheduler {
		return
	}
	b.mu.Lock()
	if b.released || b.holder == id {
		b.mu.Unlock()
		return
	}
	w := &tokenWaiter{label, id, make(chan struct{})}
	b.waiting = append(b.waiting, w)
	b.mu.Unlock()
	<-w.granted
}

// grantNext takes the token from its holder, which must be blocked, and grants it to the first waiting goroutine. It returns
// false if there is none. Goroutines of one op are ordered by ID, which is the order in which they were started.
func (b *runToken) grantNext() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.waiting) == 0 {
		b.holder = 0
		return false
	}
	slices.SortFunc(b.waiting, func(a, o *tokenWaiter) int {
		return cmp.Or(cmp.Compare(a.label, o.label), cmp.Compare(a.id, o.id))
	})
	w := b.waiting[0]
	b.waiting = b.waiting[1:]
	b.holder = w.id
	close(w.granted)
	return true
}

// release unblocks all goroutines, now and in the future.
func (b *runToken) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.released = true
	for _, w := range b.waiting {
		close(w.granted)
	}
	b.waiting = nil
}

// scheduler is the label of the scheduler's own goroutine.
const scheduler = "scheduler"

// tokenContext is the context of an op. Checking it waits for the run token.
type tokenContext struct {
	context.Context
	world *world
}

// Done implements context.Context.
func (c *tokenContext) Done() <-chan struct{} {
	if !withinOnce() {
		c.world.awaitToken()
	}
	return c.Context.Done()
}

// withinOnce reports whether the caller is running inside sync.Once.Do. The first goroutine of an errgroup to fail
// cancels the group's context there, which checks the parent context. If it waited for the token at that point, a
// second failing goroutine would block on the Once's mutex. synctest treats a goroutine that is blocked on a mutex as
// still running, so the scheduler would never grant the token.
func withinOnce() bool {
	var pcs [16]uintptr
	frames := runtime.CallersFrames(pcs[:runtime.Callers(3, pcs[:])])
	for {
		f, more := frames.Next()
		if f.Function == "sync.(*Once).doSlow" {
			return true
		}
		if !more {
			return false
		}
	}
}

// Err implements context.Context.
func (c *tokenContext) Err() error {
	c.world.awaitToken()
	return c.Context.Err()
}

func (w *world) awaitToken() { w.token.wait(w.ids.lookup()) }

// clock returns a clock with the given skew. Reading it waits for the run token.
func (w *world) clock(skew time.Duration) func() time.Time {
	return func() time.Time {
		w.awaitToken()
		return time.Now().Add(skew)
	}
}

// idSource gives each op its own stream of random bytes, so that an op's IDs do not depend on which concurrent
// goroutine draws first. The op is identified by the calling goroutine, which is either the op's own or a descendant of
// it.
type idSource struct {
	seed  uint64
	token *runToken

	mu      sync.Mutex                // guards the fields below
	labels  map[unsafe.Pointer]string // by profilerLabels
	streams map[string]*rand.Rand
	// unowned counts draws by goroutines that belong to no op. The seed does not determine their order.
	unowned int
}

func newIDSource(seed uint64, b *runToken) *idSource {
	return &idSource{seed: seed, token: b, labels: make(map[unsafe.Pointer]string), streams: make(map[string]*rand.Rand)}
}

var _ io.Reader = (*idSource)(nil)

// Read implements io.Reader.
func (s *idSource) Read(b []byte) (int, error) {
	label, id := s.lookup()
	s.token.wait(label, id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if label == "" {
		s.unowned++
	}
	stream := s.streams[label]
	if stream == nil {
		stream = rand.New(rand.NewPCG(s.seed, hash(label))) // #nosec G404 -- must be repeatable, not secret
		s.streams[label] = stream
	}
	for i := range b {
		b[i] = byte(stream.Uint32())
	}
	return len(b), nil
}

func (s *idSource) ids() *queue.IDs { return queue.NewIDs(s) }

// register assigns the calling goroutine, and those that it starts from now on, to the op with the given label. It returns the
// goroutine's ID, which a process never reuses.
func (s *idSource) register(label string) int64 {
	current, id := s.lookup()
	if current != label {
		pprof.SetGoroutineLabels(pprof.WithLabels(context.Background(), pprof.Labels("op", label)))
		s.mu.Lock()
		defer s.mu.Unlock()
		s.labels[profilerLabels()] = label
	}
	return id
}

// lookup returns the op label and the ID of the calling goroutine.
func (s *idSource) lookup() (label string, id int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.labels[profilerLabels()], goid.Get()
}

// profilerLabels returns the identity of the calling goroutine's profiler labels. The go statement passes them on, so a goroutine
// has its label even if it runs before its parent continues. The runtime keeps this function available to other packages.
//
//go:linkname profilerLabels runtime/pprof.runtime_getProfLabel
func profilerLabels() unsafe.Pointer

func hash(parts ...string) uint64 {
	h := fnv.New64a()
	for _, p := range parts {
		_, _ = io.WriteString(h, p) // a hash never fails
		_, _ = h.Write([]byte{0})
	}
	// Apply the MurmurHash3 finalizer, because FNV mixes the upper bits poorly for short inputs.
	x := h.Sum64()
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	return x
}

// coin returns true with probability 1/n, derived from the request and the purpose. It makes decisions outside the
// scheduler goroutine, where w.rng must not be used.
func (w *world) coin(r *request, purpose string, n uint64) bool {
	if w.healed.Load() {
		return false
	}
	return hash(strconv.FormatUint(w.opts.Seed, 10), r.label, r.name, r.key, strconv.Itoa(r.nth), purpose)%n == 0
}
