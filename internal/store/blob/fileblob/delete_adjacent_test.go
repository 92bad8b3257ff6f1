package fileblob

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// sealedPack returns a fixture with one sealed pack of 100 objects.
func sealedPack(t *testing.T) *packFixture {
	return newPackFixture(t, Options{}, slices.Repeat([]int{700}, 100)...).restart()
}

// twoRuns returns keys of a sealedPack that form two runs of adjacent entries.
func (f *packFixture) twoRuns() []string { return slices.Concat(f.keys[50:90], f.keys[:40]) }

func TestAdjacentEntriesAreDeletedByOneHeader(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := sealedPack(t)
		f.delete(f.twoRuns()...)
		if got, want := f.s.Stats().BytesWritten, int64(packHeader+2*entryHeader); got != want {
			t.Errorf("got %d bytes written, want %d", got, want)
		}
		f.wantObjects()
		f.openOn(f.d.crash(seed.Rand(t)), Options{}).wantObjects()
		restored := f.restoreBackup()
		restored.wantErased()
		restored.wantObjects()
		time.Sleep(30 * time.Minute)
		f.wantReclaimed()
		f.restart().wantReclaimed()
	})
}

func TestPackIsRemovedWithItsLastRun(t *testing.T) {
	f := sealedPack(t)
	f.delete(f.keys[:60]...)
	f.delete(f.keys[40:]...)
	if packs := f.s.Stats().Packs; packs != 0 {
		t.Errorf("%d packs are left", packs)
	}
	f.restart().wantObjects()
}

// Otherwise the last close would free the file under the lock that every read needs, and Windows would refuse the removal.
func TestPackIsClosedBeforeItsRemoval(t *testing.T) {
	for name, lastDeletion := range map[string]int{"by a gap": 60, "by a mark": 1} {
		f := sealedPack(t)
		f.delete(f.keys[lastDeletion:]...)
		h, err := f.s.handles.acquire(1)
		if err != nil {
			t.Fatal(err)
		}
		h.release()
		users := -1
		f.d.setHook(func(op string) {
			if op == "remove" {
				users = h.refs
			}
		})
		f.delete(f.keys[:lastDeletion]...)
		if users != 0 {
			t.Errorf("%s: the pack had %d users at its removal, want 0", name, users)
		}
	}
}

func TestOpenPackGetsNoGaps(t *testing.T) {
	f := newPackFixture(t, Options{}, slices.Repeat([]int{700}, 100)...)
	f.delete(f.keys[:60]...)
	if !bytes.HasPrefix(f.packBytes(), []byte(packMagic)) {
		t.Error("the open pack is marked as compacted")
	}
	f.restart().wantObjects()
}

func TestDamagedPackGetsNoGaps(t *testing.T) {
	f := sealedPack(t)
	victim := bytes.Index(f.packBytes(), f.stored[f.keys[95]]) - 1
	flip := func() {
		noError(t, f.s.Close())
		f.d.edit(t, packSuffix, func(b []byte) []byte { b[victim] ^= 1; return b })
		f = f.openOn(f.d, Options{})
	}
	flip()
	f.delete(f.twoRuns()...)
	if !bytes.HasPrefix(f.packBytes(), []byte(packMagic)) {
		t.Error("the damaged pack is marked as compacted")
	}
	flip()
	f.wantObjects()
}

// After a failed deletion, a retry of even one key must be durable, and no other object may be affected.
func TestAdjacentDeletionIsRetriedAfterAFaultAtEveryStep(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for _, kind := range []faultKind{faultBefore, faultAfter, faultHalf, faultFullHalf} {
			for at := int64(1); ; at++ {
				f := sealedPack(t)
				var steps atomic.Int64
				f.d.setFault(func(string, string) faultKind {
					if step := steps.Add(1); step == at {
						return kind
					}
					return faultNone
				})
				keys := f.twoRuns()
				if err := f.s.Delete(t.Context(), keys...); steps.Load() < at {
					noError(t, err)
					break
				}
				for _, key := range keys {
					f.delete(key)
				}
				f.wantObjects()
				for range 10 {
					f.openOn(f.d.crash(seed.Rand(t)), Options{}).wantObjects()
				}
				time.Sleep(30 * time.Minute)
				f.wantReclaimed()
			}
		}
	})
}

func TestPowerFailureAtEveryStepOfAdjacentDeletion(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		original, rng := sealedPack(t), seed.Rand(t)
		var images []*memDisk
		original.d.setFault(func(string, string) faultKind {
			for range 5 {
				images = append(images, original.d.crashLocked(rng))
			}
			return faultNone
		})
		original.delete(original.twoRuns()...)
		original.d.setFault(nil)
		for _, image := range images {
			f := original.openOn(image, Options{})
			f.delete(f.twoRuns()...)
			f.restart().wantObjects()
		}
	})
}

// An interrupted move leaves two copies of some entries, and a gap must not uncover the second.
func TestAdjacentDeletionAfterInterruptedMove(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		original := newPackFixture(t, Options{}, append([]int{-40_000}, slices.Repeat([]int{700}, 40)...)...).restart()
		for _, image := range original.crashImages(2) {
			f := original.openOn(image, Options{})
			f.delete(f.keys[1:39]...)
			f.wantObjects()
			f.restart().wantObjects()
		}
	})
}

// At each sync of the deletion, a read returns its object, or NotFound if that is being deleted.
func TestReadsDuringAdjacentDeletion(t *testing.T) {
	f := sealedPack(t)
	syncs := 0
	f.d.setHook(func(op string) {
		if op != "sync" {
			return
		}
		syncs++
		for i, key := range f.keys {
			got, err := f.s.Get(t.Context(), key, blob.Span{}, nil)
			if !bytes.Equal(got, f.stored[key]) && (!slices.Contains(f.twoRuns(), key) || !queue.Is(err, queue.KindNotFound)) {
				t.Errorf("sync %d: got %d bytes and %v for object %d", syncs, len(got), err, i)
			}
		}
	})
	f.delete(f.twoRuns()...)
	if syncs != 3 {
		t.Errorf("got %d syncs, want 3", syncs)
	}
}
