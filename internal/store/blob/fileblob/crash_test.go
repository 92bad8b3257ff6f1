package fileblob

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func openMem(t testing.TB, d *memDisk) *Store {
	t.Helper()
	s, err := Open("mem", time.Now, Options{PackBytes: minPackBytes, disk: d})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// TestMemDiskConformance_Slow checks that memDisk, which the tests below use, behaves like a real disk.
func TestMemDiskConformance_Slow(t *testing.T) {
	var d *memDisk
	blobtest.Run(t, blobtest.Harness{
		New: func(t testing.TB) blob.Store {
			d = newMemDisk()
			return openMem(t, d)
		},
		Reopen: func(t testing.TB, s blob.Store) blob.Store {
			if err := s.(*Store).Close(); err != nil {
				t.Fatal(err)
			}
			d = d.crash(seed.Rand(t))
			return openMem(t, d)
		},
		HugeBytes: -1,
	})
}

// history records the results that the store returned to its callers.
type history struct {
	mu      sync.Mutex
	stored  map[string][]byte
	deleted map[string]bool // deletion was requested
	gone    map[string]bool // deletion was acknowledged
}

func newHistory() *history {
	return &history{stored: map[string][]byte{}, deleted: map[string]bool{}, gone: map[string]bool{}}
}

func (h *history) snapshot() *history {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := newHistory()
	for k, v := range h.stored {
		c.stored[k] = v
	}
	for k := range h.deleted {
		c.deleted[k] = true
	}
	for k := range h.gone {
		c.gone[k] = true
	}
	return c
}

// check verifies s against a history recorded before the crash.
func (h *history) check(s *Store) error {
	ctx := context.Background()
	for key, data := range h.stored {
		got, err := s.Get(ctx, key, blob.Span{}, nil)
		switch {
		case h.gone[key]:
			if !queue.Is(err, queue.KindNotFound) {
				return fmt.Errorf("%s was deleted, but reads %d bytes, %w", key, len(got), err)
			}
		case h.deleted[key] && queue.Is(err, queue.KindNotFound):
		case err != nil || !bytes.Equal(got, data):
			return fmt.Errorf("%s was acknowledged, but reads %d bytes, %w", key, len(got), err)
		}
	}
	// No deleted object may be listed, and every listed object that can be read must match its checksum.
	after := ""
	for {
		page, err := s.List(ctx, "", after, 100)
		if err != nil {
			return err
		}
		for _, info := range page.Objects {
			after = info.Key
			if h.gone[info.Key] {
				return fmt.Errorf("%s was deleted, but is listed", info.Key)
			}
			got, err := s.Get(ctx, info.Key, blob.Span{}, nil)
			if err == nil && !isPlain(info.Key) && blob.CRC32C(got) != info.CRC32C {
				return fmt.Errorf("%s reads other bytes than listed", info.Key)
			}
			if err != nil && h.stored[info.Key] != nil && !h.deleted[info.Key] {
				return fmt.Errorf("%s is listed: %w", info.Key, err)
			}
		}
		if !page.More {
			return nil
		}
	}
}

// startWorkload starts goroutines that create, put and delete objects until stop is closed.
func startWorkload(s *Store, h *history, run uint64, callers int, stop <-chan struct{}) *sync.WaitGroup {
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(run, uint64(c)))
			var mine []string
			// Bound the number of objects, because each check reads all of them.
			for i := range 150 {
				select {
				case <-stop:
					return
				default:
				}
				mine = step(s, h, rng, mine, fmt.Sprintf("uploads/%d-%d-%d", run, c, i))
			}
		})
	}
	return &wg
}

func step(s *Store, h *history, rng *rand.Rand, mine []string, name string) []string {
	ctx := context.Background()
	size := rng.IntN(6000)
	if rng.IntN(8) == 0 {
		size = 33_000 + rng.IntN(5000) // larger than SmallBytes in these tests
	}
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(rng.Uint32())
	}
	if len(mine) > 0 && rng.IntN(3) == 0 {
		at := rng.IntN(len(mine))
		key := mine[at]
		h.mu.Lock()
		h.deleted[key] = true
		h.mu.Unlock()
		if s.Delete(ctx, key) == nil {
			h.mu.Lock()
			h.gone[key] = true
			h.mu.Unlock()
		}
		if loc, packed := parseLocation(key); packed && rng.IntN(2) == 0 {
			_ = s.reclaim(ctx, newPackID(loc.seq, 0), rng.IntN(4) == 0) // the history must hold even if this fails
		}
		return append(mine[:at], mine[at+1:]...)
	}
	if rng.IntN(2) == 0 {
		name = blob.PrefixFiles + strings.Replace(name, "uploads/", "t/", 1) + plainSuffix
	}
	key, err := name, error(nil)
	if rng.IntN(4) == 0 {
		_, err = s.Put(ctx, name, bytes.NewReader(data), blob.Expected{Size: int64(size)})
	} else {
		key, err = s.Create(ctx, blob.PrefixBatches, data)
	}
	if err != nil {
		return mine
	}
	h.mu.Lock()
	h.stored[key] = data
	h.mu.Unlock()
	return append(mine, key)
}

// TestCrashUnderLoad_Slow simulates power failures at random moments under load, each losing an arbitrary part of the
// unsynced data. The recovered store must have everything acknowledged before the failure. The workload then resumes on
// the recovered disk.
func TestCrashUnderLoad_Slow(t *testing.T) {
	const rounds, lives = 4, 3
	rng := seed.Rand(t)
	for range rounds {
		d, h := newMemDisk(), newHistory()
		for range lives {
			s := openMem(t, d)
			if err := h.check(s); err != nil {
				t.Fatal(err)
			}
			if err := cutPower(t, d, s, h, rng); err != nil {
				t.Fatal(err)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			d = d.crash(rng)
		}
	}
}

// cutPower repeatedly takes a crash image of d under load and verifies it.
func cutPower(t *testing.T, d *memDisk, s *Store, h *history, rng *rand.Rand) error {
	const cuts = 10
	stop := make(chan struct{})
	wg := startWorkload(s, h, rng.Uint64(), 4, stop)
	defer wg.Wait()
	defer close(stop)
	for range cuts {
		time.Sleep(time.Duration(rng.IntN(3000)) * time.Microsecond)
		before := h.snapshot()
		after := d.crash(rng)
		// A delete requested between the snapshot and the crash may have taken effect.
		h.mu.Lock()
		for key := range h.deleted {
			before.deleted[key] = true
		}
		h.mu.Unlock()
		if err := before.check(openMem(t, after)); err != nil {
			return err
		}
	}
	return nil
}

// TestFaultAtEveryStep_Slow injects each kind of fault into each disk change of a fixed workload. Acknowledged results must
// hold both immediately and after a crash, and the store must remain usable.
func TestFaultAtEveryStep_Slow(t *testing.T) {
	kinds := map[string]faultKind{
		"before": faultBefore, "after": faultAfter, "half": faultHalf, "full": faultFullBefore, "full halfway": faultFullHalf,
	}
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			for at := 0; ; at++ {
				if !faultRun(t, kind, at) {
					if at < 40 {
						t.Fatalf("only %d steps", at)
					}
					return
				}
			}
		})
	}
}

// faultRun runs the workload with a fault at step number at. It reports whether the workload reached that step.
func faultRun(t *testing.T, kind faultKind, at int) bool {
	t.Helper()
	d := newMemDisk()
	s := openMem(t, d)
	steps, failed := 0, ""
	d.mu.Lock()
	d.fault = func(op, name string) faultKind {
		steps++
		if steps-1 != at {
			return faultNone
		}
		failed = op + " " + name
		return kind
	}
	d.mu.Unlock()
	h := newHistory()
	rng := rand.New(seed.Stream(t, 0)) // every run has the same workload
	var mine []string
	for i := range 40 {
		mine = step(s, h, rng, mine, fmt.Sprintf("uploads/%d", i))
	}
	d.mu.Lock()
	hit := failed != ""
	d.fault = nil
	d.mu.Unlock()
	if err := h.check(s); err != nil {
		t.Fatalf("after failing step %d (%s): %v", at, failed, err)
	}
	if key, err := s.Create(context.Background(), blob.PrefixBatches, []byte("on")); err != nil {
		t.Fatalf("after failing step %d (%s): create: %v", at, failed, err)
	} else {
		h.stored[key] = []byte("on")
	}
	for range 2 {
		if err := h.check(openMem(t, d.crash(seed.Rand(t)))); err != nil {
			t.Fatalf("after failing step %d (%s) and a crash: %v", at, failed, err)
		}
	}
	return hit
}
