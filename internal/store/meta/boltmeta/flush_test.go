//go:build linux

package boltmeta

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const (
	fillerBytes = 300 << 10
	// fillersForFlush of them start a flush, and two more overflow the WAL.
	fillersForFlush = 12
)

func filler(n int) meta.Put {
	return meta.Put{Record: &record.Payload{ID: fmt.Sprint("filler", n), Data: make([]byte, fillerBytes)}, Version: 1}
}

// heldCommits lets a test run the commits to the file one by one.
type heldCommits struct {
	began chan struct{}
	run   chan func(*bolt.Tx) error
	// released lets all further commits pass.
	released atomic.Bool
}

// withHeldFlush returns a store whose flush is about to commit epoch 2 of the topic and the fillers. Since the flush
// began, epoch 3 was written and the first filler was deleted.
func withHeldFlush(t *testing.T) (*Store, *heldCommits) {
	t.Helper()
	s, held := withWAL(t, 2), &heldCommits{began: make(chan struct{}), run: make(chan func(*bolt.Tx) error)}
	s.commit = func(tx *bolt.Tx) error {
		if held.released.Load() {
			return tx.Commit()
		}
		held.began <- struct{}{}
		return (<-held.run)(tx)
	}
	for n := range fillersForFlush {
		must(t, s, filler(n))
	}
	<-held.began
	must(t, s, topic(3))
	must(t, s, meta.Delete{Key: filler(0).Target(), Kind: meta.KindPayload})
	return s, held
}

// finish runs the held commit, and releases those that follow.
func (h *heldCommits) finish(commit func(*bolt.Tx) error) {
	h.released.Store(true)
	h.run <- commit
}

// awaitFlush waits until a running flush and its checkpoint have ended.
func awaitFlush(t *testing.T, s *Store) {
	t.Helper()
	wait.For(t, "the checkpoint has begun", func() bool {
		s.durable.mu.Lock()
		defer s.durable.mu.Unlock()
		return s.durable.unflushed == nil
	})
	_, err := s.Apply(t.Context(), meta.Put{Record: topic(1).Record, If: meta.At(1 << 40), Version: 1})
	if _, rejected := meta.AsConditionFailed(err); !rejected {
		t.Fatalf("got the error %v, want a failed condition", err)
	}
}

// wantAllChanges checks the changes of withHeldFlush, in the store and after a crash.
func wantAllChanges(t *testing.T, s *Store) {
	t.Helper()
	for _, store := range []*Store{s, reopened(t, crashed(t, s), Options{})} {
		wantEpoch(t, store, 3)
		for n := range fillersForFlush {
			if _, err := store.Get(t.Context(), filler(n).Target()); (err == nil) != (n > 0) {
				t.Errorf("filler %d: got the error %v", n, err)
			}
		}
	}
}

func TestCommitsDuringAFlushSurviveEachStep(t *testing.T) {
	s, held := withHeldFlush(t)
	wantAllChanges(t, s)
	held.run <- (*bolt.Tx).Commit
	<-held.began // the checkpoint
	wantAllChanges(t, s)
	held.finish((*bolt.Tx).Commit)
	must(t, s, filler(fillersForFlush))
	wantAllChanges(t, s)
}

func TestFailedFlushLosesNothing(t *testing.T) {
	for name, fail := range map[string]func(*bolt.Tx) error{
		"before its effect": func(*bolt.Tx) error { return syscall.EIO },
		"after its effect":  func(tx *bolt.Tx) error { return errors.Join(tx.Commit(), syscall.EIO) },
		"on a full disk":    func(*bolt.Tx) error { return syscall.ENOSPC },
	} {
		for _, step := range []string{"flush", "checkpoint"} {
			t.Run(step+" "+name, func(t *testing.T) {
				s, held := withHeldFlush(t)
				if step == "checkpoint" {
					held.run <- (*bolt.Tx).Commit
					<-held.began
				}
				held.finish(fail)
				wait.For(t, "the failure is counted", func() bool { return s.stats.failed.Load() == 1 })
				applyAfterPause(t, s, filler(fillersForFlush))
				wantAllChanges(t, s)
				must(t, s, topic(4))
				s.cache.reset()
				wantEpoch(t, s, 4)
			})
		}
	}
}

func TestCommitThatOverflowsTheWALWaitsForTheFlush(t *testing.T) {
	s, held := withHeldFlush(t)
	must(t, s, filler(fillersForFlush))
	last := newRequest([]meta.Op{filler(fillersForFlush + 1)})
	done := make(chan error)
	go func() { done <- s.do(t.Context(), "put", last) }()
	wait.For(t, "the committer has the request", func() bool { return last.state.Load() == taken })
	held.finish((*bolt.Tx).Commit)
	check(t, <-done)
	wantAllChanges(t, s)
	_, err := reopened(t, crashed(t, s), Options{}).Get(t.Context(), last.ops[0].Target())
	check(t, err)
}

func TestSmallCommitsAreFlushedBeforeTheWALFills(t *testing.T) {
	s := withWAL(t, flushAtEntries) // the first commit is no entry: it opens the WAL
	var commits atomic.Int32
	s.commit = func(tx *bolt.Tx) error {
		commits.Add(1)
		return tx.Commit()
	}
	must(t, s, topic(flushAtEntries+1))
	awaitFlush(t, s)
	must(t, s, topic(flushAtEntries+2))
	awaitFlush(t, s)
	if got := commits.Load(); got != 2 {
		t.Errorf("the file had %d commits, want a flush and its checkpoint", got)
	}
}
