package metatest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Standby controls the synchronous standby of a store.
type Standby interface {
	// Disconnect stops the replication. It then calls write, which makes one store call, and makes that write visible.
	Disconnect(write func())
	// Reconnect resumes the replication, and returns when the store accepts writes again.
	Reconnect()
	// FailOver replaces the primary by the disconnected standby, and returns a store on the new primary that accepts writes.
	FailOver() meta.Store
}

// stallTimeout is how long a call gets to report a success that it must not report.
const stallTimeout = time.Second

// testReplication checks that no result rests on a write that can be read but that the standby lacks.
func testReplication(t *testing.T, h Harness) {
	if h.NewReplicated == nil {
		if h.New(t).Barrier() != nil {
			t.Error("the store has a barrier, so its harness needs NewReplicated")
		}
		return
	}
	inner, standby := h.NewReplicated(t)
	s := store{inner, t}
	writeUnreplicated := func(put meta.Put) {
		standby.Disconnect(func() {
			if _, err := s.Apply(t.Context(), put); !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("a write without the standby returned %v, want an unknown outcome", err)
			}
		})
		if s.find(put.Target()) == nil {
			t.Fatal("the harness did not make the write visible")
		}
	}

	create := meta.Put{Record: name(1), If: meta.Absent(), Version: 7}
	writeUnreplicated(create)
	wantNoResults(t, resultsRestingOn(s, create))
	standby.Reconnect()
	for name, call := range resultsRestingOn(s, create) {
		if err := call(t.Context()); !isResult(err) {
			t.Errorf("%s, with the standby: %v", name, err)
		}
	}

	barrier, lost := s.Barrier(), meta.Put{Record: name(2), If: meta.Absent(), Version: 8}
	writeUnreplicated(lost)
	old := s
	s = store{standby.FailOver(), t}
	_, readErr := old.Get(t.Context(), create.Target())
	_, writeErr := old.Apply(t.Context(), lost)
	if !errors.Is(readErr, primary.ErrReplaced) || !errors.Is(writeErr, primary.ErrReplaced) {
		t.Errorf("the store of the old primary returned %v for a read and %v for a write, want both refused", readErr, writeErr)
	}
	if s.find(create.Target()) == nil || s.find(lost.Target()) != nil {
		t.Fatal("the failover must keep the confirmed write and lose the other one")
	}
	if err := barrier.Wait(t.Context()); !queue.Is(err, queue.KindOutcomeUnknown) {
		t.Errorf("a barrier from before the failover returned %v, want an unknown outcome", err)
	}
	if err := s.Barrier().Wait(t.Context()); err != nil {
		t.Errorf("a barrier from after the failover: %v", err)
	}
	if closer, ok := inner.(interface{ Close() }); ok {
		closer.Close()
		if _, err := old.Apply(t.Context(), lost); !errors.Is(err, primary.ErrReplaced) {
			t.Errorf("the closed store of the old primary returned %v, want the failover as the cause", err)
		}
	}
}

// resultsRestingOn returns calls whose results prove that create has taken effect, although they change nothing.
func resultsRestingOn(s store, create meta.Put) map[string]func(context.Context) error {
	apply := func(op meta.Op) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := s.Apply(ctx, op)
			return err
		}
	}
	unknown := &queue.Error{Kind: queue.KindOutcomeUnknown}
	return map[string]func(context.Context) error{
		"a barrier":                  s.Barrier().Wait,
		"a failed condition":         apply(create),
		"deleting an absent record":  apply(meta.Delete{Key: name(3).Key(), Kind: meta.KindName}),
		"committing the write again": func(ctx context.Context) error { return meta.Commit(ctx, s, create) },
		"resolving the write":        func(ctx context.Context) error { return meta.Resolve(ctx, s, create, unknown) },
		"resolving the creation":     func(ctx context.Context) error { return meta.ResolveCreate(ctx, s, create.Target(), unknown) },
		"an update without a change": func(ctx context.Context) error {
			_, err := meta.Update(ctx, s, nil, create.Target(), func(old meta.Record) (meta.Record, error) { return old, nil })
			return err
		},
	}
}

// wantNoResults makes the calls concurrently, and expects each to fail or to hang.
//
//checks:realtime a call that waits for the standby passes with any timeout
func wantNoResults(t *testing.T, calls map[string]func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stallTimeout)
	defer cancel()
	var all sync.WaitGroup
	for name, call := range calls {
		all.Go(func() {
			if err := call(ctx); isResult(err) {
				t.Errorf("%s returned %v without the standby", name, err)
			}
		})
	}
	all.Wait()
}

func isResult(err error) bool {
	_, failed := meta.AsConditionFailed(err)
	return err == nil || failed
}
