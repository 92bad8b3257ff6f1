package consume_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// loses carries out the first of the ops that it is about, loses the answer, and then will not any more, unless it is
// well again. twice makes it send each twice and give the second answer.
type loses struct {
	meta.Store
	on, well, twice atomic.Bool
	n               atomic.Int64
}

func (s *loses) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, settles := op.(record.AckUpdate); !settles || !s.on.Load() {
		return s.Store.Apply(ctx, op)
	}
	if s.twice.Load() {
		_, _ = s.Store.Apply(ctx, op)
		return s.Store.Apply(ctx, op)
	}
	if s.n.Add(1) == 1 {
		_, _ = s.Store.Apply(ctx, op)
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
	}
	if s.well.Load() {
		return s.Store.Apply(ctx, op)
	}
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindThrottled}
}

// TestUnsureSettles: if one try of a call may have taken effect, and the last was refused for lack of room, the error does
// not say that nothing was done.
func TestUnsureSettles(t *testing.T) {
	for name, settle := range map[string]func(*env, []queue.Receipt) ([]error, error){
		"ack": func(e *env, r []queue.Receipt) ([]error, error) { return e.svc.Ack(e.t.Context(), "a", "sub", r) },
		"release": func(e *env, r []queue.Receipt) ([]error, error) {
			return e.svc.Release(e.t.Context(), "a", "sub", r, consume.ReleaseOptions{})
		},
		"extend": func(e *env, r []queue.Receipt) ([]error, error) {
			return e.svc.Extend(e.t.Context(), "a", "sub", r, queue.MinVisibilityTimeout)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &loses{}
				e := newEnv(t, options{bubble: true, change: func(d *consume.Deps) {
					store.Store = d.Meta
					d.Meta = store
				}})
				m := e.topic("a", 1, nil)
				e.add(m.Open[0], false, numbered(1)...)
				got := e.claim("a", 1)
				store.on.Store(true)
				errs, err := settle(e, receipts(got))
				if err != nil || !queue.Is(errs[0], queue.KindOutcomeUnknown) || store.n.Load() < 2 {
					t.Errorf("%v, %v after %d tries", errs, err, store.n.Load())
				}
				store.on.Store(false)
				if errs, err = e.svc.Ack(t.Context(), "a", "sub", receipts(got)); name == "ack" && (err != nil || errs[0] != nil) {
					t.Errorf("again: %v, %v", errs, err)
				}
			})
		})
	}
}

// TestUnsureAckAndTopic: the second try of an ack does not find the claim, which the first one ended, and the topic cannot be
// read to see whether the subscription is another now. That is not told as an ack that did nothing.
func TestUnsureAckAndTopic(t *testing.T) {
	for name, first := range map[string]func(*loses){
		"answer lost": func(s *loses) { s.well.Store(true) },
		"sent twice":  func(s *loses) { s.twice.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := &loses{}
				e := newEnv(t, options{bubble: true, change: func(d *consume.Deps) {
					store.Store = d.Meta
					d.Meta = store
				}})
				m := e.topic("a", 1, nil)
				e.add(m.Open[0], false, numbered(1)...)
				got := e.claim("a", 1)
				first(store)
				store.on.Store(true)
				e.names.down = &queue.Error{Op: "test", Kind: queue.KindUnavailable}
				errs, err := e.svc.Ack(t.Context(), "a", "sub", receipts(got))
				if err != nil || !queue.Is(errs[0], queue.KindOutcomeUnknown) {
					t.Errorf("%v, %v", errs, err)
				}
				// What surely did nothing says so.
				errs, err = e.svc.Extend(t.Context(), "a", "sub", receipts(got), queue.MinVisibilityTimeout)
				if err != nil || !queue.Is(errs[0], queue.KindUnavailable) {
					t.Errorf("extend: %v, %v", errs, err)
				}
			})
		})
	}
}
