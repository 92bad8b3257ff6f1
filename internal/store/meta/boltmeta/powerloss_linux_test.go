package boltmeta

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/lib/osfile"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/powerloss"
)

func TestPowerLossDuringCommits(t *testing.T) {
	testPowerLoss(t, func(w *powerWorkload) {
		w.open(Options{WALAfter: 3})
		for i := range 5 { // two checkpoints, one that starts the WAL, and two entries
			w.put(3*i, 3*i+5)
		}
		check(t, w.store.onCommitter(func(*batch) error {
			w.store.wal.entries = flushAtEntries
			return nil
		}))
		w.put(0, 9) // starts a flush
		w.remove(2, 6)
		check(t, w.store.onCommitter(func(b *batch) error {
			w.store.completeFlush(b)
			return nil
		}))
		w.put(4, 8) // overwrites the entries of the previous salt
		checkpointNow(t, w.store)
		for i := range 4 { // a second WAL replaces the removed one
			w.put(i, i+2)
		}
	})
}

func TestPowerLossDuringReclaiming(t *testing.T) {
	testPowerLoss(t, func(w *powerWorkload) {
		w.open(Options{WALAfter: 2})
		w.put(0, 100)
		w.put(90, 95)
		w.remove(3, 85)
		r, before := w.store.reclaimer, w.store.Stats().FileBytes
		for i, mode := range []rewriteMode{movePages, repackPages, movePages} {
			_, err := r.compact(0, mode)
			check(t, err)
			w.put(i, i+1)
		}
		check(t, r.erase())
		if after := w.store.Stats().FileBytes; after >= before {
			t.Errorf("the file has not shrunk: %d bytes, then %d", before, after)
		}
		w.put(0, 5)
	})
}

func TestPowerLossAfterErasing(t *testing.T) {
	powerloss.Run(t, func(sim *powerloss.Simulator) {
		cuts := sim.Record(func(dir string, _ *atomic.Int64) {
			s := reopened(t, filepath.Join(dir, "meta.db"), Options{WALAfter: 2, SweepEvery: -1})
			smallBacklog().fillAndDrain(t, s)
			check(t, s.reclaimer.erase())
		})
		sim.Verify(cuts[len(cuts)-1:], func(dir string, _ int64) {
			s := reopened(t, filepath.Join(dir, "meta.db"), Options{})
			smallBacklog().verify(t, s)
			if hasDropped(t, s.path) {
				t.Error("erased bodies are back")
			}
			check(t, s.Close())
		})
	})
}

func TestPowerLossDuringKeyRepair(t *testing.T) {
	testPowerLoss(t, func(w *powerWorkload) {
		w.open(Options{})
		w.put(0, 2)
		check(t, w.store.Close())
		data, err := os.ReadFile(w.path)
		check(t, err)
		data[bytes.Index(data, []byte(powerID(1)))] ^= 1
		check(t, errors.Join(os.WriteFile(w.path, data, 0o600), osfile.Sync(w.path)))
		w.open(Options{RepairKeys: true})
		if keys := w.store.RecoveryReport().RepairedKeys; len(keys) != 1 {
			t.Errorf("repaired keys: %v, want one", keys)
		}
		w.put(1, 4)
	})
}

// A commit whose last sync has failed may be read afterwards, so by then it must be durable.
func TestPowerLossAfterFailedSync(t *testing.T) {
	testPowerLoss(t, func(w *powerWorkload) {
		w.open(Options{ProbeEvery: -1})
		w.put(0, 5)
		restore := FailCommits(w.store, func(tx *bolt.Tx) error { return commitWithoutLastSync(tx, w.path) })
		if err := w.transact(0, 5, false); !queue.Is(err, queue.KindOutcomeUnknown) {
			t.Fatalf("got %v, want an unknown outcome", err)
		}
		restore()
		w.observe()
		w.put(0, 5)
	})
}

// commitWithoutLastSync leaves the data pages durable, and the meta page only written.
func commitWithoutLastSync(tx *bolt.Tx, path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	transfer := func(readOrWrite func([]byte, int64) (int, error), metaPages []byte) error {
		_, err := readOrWrite(metaPages, 0)
		return err
	}
	before, after := make([]byte, 2*defaultPageSize), make([]byte, 2*defaultPageSize)
	tx.DB().NoSync = true // until the store reopens the file
	return errors.Join(transfer(f.ReadAt, before), tx.Commit(), transfer(f.ReadAt, after),
		transfer(f.WriteAt, before), f.Sync(), transfer(f.WriteAt, after), f.Close(), syscall.EIO)
}

// A restarted process sees what the killed one has left unsynced. It must neither report that nor build on it before it is
// durable.
func TestPowerLossAfterKill(t *testing.T) {
	powerloss.Run(t, func(sim *powerloss.Simulator) {
		first := newPowerWorkload(t)
		for _, killed := range sim.Record(first.run(func(w *powerWorkload) {
			w.open(Options{WALAfter: 3})
			for i := range 4 {
				w.put(i, i+3)
			}
		})) {
			second := &powerWorkload{t: t, history: maps.Clone(first.history)}
			cuts := sim.RecordAfterKill(killed, second.run(func(w *powerWorkload) {
				w.open(Options{})
				w.observe()
				w.put(0, 6)
			}))
			sim.Verify(cuts, second.verify)
		}
	})
}

func testPowerLoss(t *testing.T, scenario func(*powerWorkload)) {
	powerloss.Run(t, func(sim *powerloss.Simulator) {
		w := newPowerWorkload(t)
		cuts := sim.Record(w.run(scenario))
		t.Logf("verified %d images of %d cuts", sim.Verify(cuts, w.verify), len(cuts))
	})
}

// powerWorkload makes one transaction at a time, and remembers the records after each.
type powerWorkload struct {
	t     *testing.T
	path  string
	store *Store
	// acked counts the transactions that were acknowledged or read.
	acked *atomic.Int64
	// history has the bodies by ID after each number of transactions.
	history map[int64]map[string]string
}

func newPowerWorkload(t *testing.T) *powerWorkload {
	return &powerWorkload{t: t, history: map[int64]map[string]string{0: {}}}
}

func powerID(i int) string { return fmt.Sprintf("%026d", i) }

func (w *powerWorkload) run(scenario func(*powerWorkload)) powerloss.Workload {
	return func(dir string, progress *atomic.Int64) {
		w.path, w.acked = filepath.Join(dir, "meta.db"), progress
		scenario(w)
		check(w.t, w.store.Close())
	}
}

func (w *powerWorkload) open(opts Options) {
	opts.SweepEvery = -1
	w.store = reopened(w.t, w.path, opts)
}

func (w *powerWorkload) put(from, to int)    { check(w.t, w.transact(from, to, false)) }
func (w *powerWorkload) remove(from, to int) { check(w.t, w.transact(from, to, true)) }

func (w *powerWorkload) transact(from, to int, remove bool) error {
	n := w.acked.Load() + 1
	bodies := maps.Clone(w.history[n-1])
	var ops []meta.Op
	for i := from; i < to; i++ {
		id := powerID(i)
		if remove {
			delete(bodies, id)
			ops = append(ops, meta.Delete{Key: record.PayloadKey(id), Kind: meta.KindPayload})
		} else {
			bodies[id] = strings.Repeat(fmt.Sprintf("%3d/%3d,", n, i), 50+i%4*60)
			ops = append(ops, meta.Put{Record: &record.Payload{ID: id, Data: []byte(bodies[id])}, Version: meta.Version(n)})
		}
	}
	w.history[n] = bodies
	_, err := w.store.Transact(w.t.Context(), ops)
	if err == nil {
		w.acked.Store(n)
	}
	return err
}

// observe reads the records. A transaction that is visible counts as acknowledged from now on.
func (w *powerWorkload) observe() { w.acked.Store(w.transactionsIn(w.store, w.acked.Load())) }

// transactionsIn requires exactly the acknowledged transactions, or also the whole next one, and returns their number.
func (w *powerWorkload) transactionsIn(s *Store, acked int64) int64 {
	got := map[string]string{}
	for key := range scanAll(w.t, s, 100) {
		p, _, err := meta.Fetch[*record.Payload](w.t.Context(), s, key)
		check(w.t, err)
		got[p.ID] = string(p.Data)
	}
	for _, n := range []int64{acked, acked + 1} {
		if want, ok := w.history[n]; ok && maps.Equal(got, want) {
			return n
		}
	}
	w.t.Fatalf("the %d records are not those after transaction %d or the next", len(got), acked)
	return 0
}

// verify checks an image's records, that each page is either used once or free, and that it accepts a write.
func (w *powerWorkload) verify(dir string, acked int64) {
	s, err := Open(filepath.Join(dir, "meta.db"), Options{RepairKeys: true})
	check(w.t, err)
	w.transactionsIn(s, acked)
	backlog{}.verify(w.t, s)
	must(w.t, s, topic(1))
	check(w.t, s.Close())
}
