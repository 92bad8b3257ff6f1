package topics

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// loses loses the answer to the next transaction, and calls then before whoever asked goes on.
type loses struct {
	meta.Store
	then func()
	// refuse has every later one refused.
	refuse bool
	lost   bool
}

func (s *loses) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if s.lost && s.refuse {
		return nil, &queue.Error{Op: "test", Kind: queue.KindThrottled}
	}
	res, err := s.Store.Transact(ctx, ops)
	if s.lost || s.then == nil {
		return res, err
	}
	s.lost = true
	s.then()
	return nil, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
}

// TestDeleteMeetsAnother: a deletion whose answer was lost does not delete what was made anew since.
func TestDeleteMeetsAnother(t *testing.T) {
	r := newRig(t)
	r.create(t, "a", Config{})
	if _, _, err := r.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); err != nil {
		t.Fatal(err)
	}
	store := &loses{Store: r.store}
	store.then = func() {
		r.pass(1)
		r.pass(queue.ClockSlack)
		if _, created, err := r.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); err != nil || !created {
			t.Errorf("made anew: %v, %v", created, err)
		}
	}
	here := New(Deps{Meta: store, IDs: queue.NewIDs(nil), Clock: r.clock})
	if err := here.DeleteSubscription(t.Context(), "a", "s"); err != nil {
		t.Error(err)
	}
	if _, err := r.Subscription(t.Context(), "a", "s"); err != nil {
		t.Errorf("what was made anew: %v", err)
	}
}

// TestUnsureChanges: a change of which one try may have taken effect, and the next was refused, is not told as one
// that did nothing.
func TestUnsureChanges(t *testing.T) {
	for name, call := range map[string]func(*Service, context.Context) error{
		"create": func(s *Service, ctx context.Context) error {
			_, _, err := s.Create(ctx, "new", Config{})
			return err
		},
		"seek": func(s *Service, ctx context.Context) error {
			_, err := s.Seek(ctx, "a", "s", Start{Kind: StartLatest})
			return err
		},
		"delete": func(s *Service, ctx context.Context) error { return s.DeleteSubscription(ctx, "a", "s") },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create(t, "a", Config{})
			if _, _, err := r.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); err != nil {
				t.Fatal(err)
			}
			// The first try does not take effect, which nobody knows; the second is refused.
			store := &loses{Store: never{r.store}, then: func() {}, refuse: true}
			err := call(New(Deps{Meta: store, IDs: queue.NewIDs(nil), Clock: r.clock}), t.Context())
			if !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

// never carries out no transaction.
type never struct{ meta.Store }

func (never) Transact(context.Context, []meta.Op) ([]meta.Result, error) { return nil, nil }

// TestUnsureCreations: a creation that may have taken effect is not told as refused, and not made a second time,
// whatever others did before its next try.
func TestUnsureCreations(t *testing.T) {
	subscribe := func(s *Service, ctx context.Context, topic, name string) error {
		_, _, err := s.CreateSubscription(ctx, topic, name, SubscriptionConfig{}, Start{})
		return err
	}
	for name, c := range map[string]struct {
		call func(*Service, context.Context) error
		// on is the store of the call, on which others act once the first answer is lost.
		on   func(meta.Store) meta.Store
		then func(*Service, context.Context) error
	}{
		"a subscription was deleted, and the topic changed": {
			call: func(s *Service, ctx context.Context) error { return subscribe(s, ctx, "a", "s") },
			then: func(s *Service, ctx context.Context) error {
				return errors.Join(s.DeleteSubscription(ctx, "a", "s"), subscribe(s, ctx, "a", "other"))
			},
		},
		"a topic's name was taken, and the first try is to come": {
			call: func(s *Service, ctx context.Context) error {
				_, _, err := s.Create(ctx, "new", Config{})
				return err
			},
			on: func(s meta.Store) meta.Store { return &skips{Store: s} },
			then: func(s *Service, ctx context.Context) error {
				_, _, err := s.Create(ctx, "new", Config{MinSegments: 2})
				return err
			},
		},
		"a retry of the store's client was refused, and then the store is away": {
			call: func(s *Service, ctx context.Context) error { return subscribe(s, ctx, "a", "s") },
			on:   func(s meta.Store) meta.Store { return &leaves{Store: s} },
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create(t, "a", Config{})
			var store meta.Store = r.store
			if c.on != nil {
				store = c.on(store)
			}
			if c.then != nil {
				store = &loses{Store: store, then: func() {
					if err := c.then(r.next(), t.Context()); err != nil {
						t.Error(err)
					}
				}}
			}
			err := c.call(New(Deps{Meta: store, IDs: queue.NewIDs(nil), Clock: r.clock}), t.Context())
			if !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

// skips does not carry out the first transaction.
type skips struct {
	meta.Store
	skipped bool
}

func (s *skips) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if !s.skipped {
		s.skipped = true
		return nil, nil
	}
	return s.Store.Transact(ctx, ops)
}

// leaves answers a transaction as the driver for DynamoDB does where a try was lost and the next one refused, and
// nothing after it.
type leaves struct {
	meta.Store
	left bool
}

func (s *leaves) Transact(_ context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.left = true
	return nil, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown, Err: &meta.ConditionFailed{Op: ops[0].Name(), Key: ops[0].Target(), Reason: meta.ReasonExists}}
}

func (s *leaves) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.left {
		return meta.Item{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

// losesWrite is loses for single writes.
type losesWrite struct {
	meta.Store
	then func()
	lost bool
}

func (s *losesWrite) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := s.Store.Apply(ctx, op)
	if s.lost {
		return res, err
	}
	s.lost = true
	s.then()
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
}

// TestUnsureCondition: a conditional change whose answer was lost breaks its own condition. It has succeeded if nobody has
// changed the topic since; otherwise that cannot be told.
func TestUnsureCondition(t *testing.T) {
	fresh := func(topic *record.Topic) error {
		if topic.Config.DefaultTTL != 0 {
			return &queue.Error{Kind: queue.KindConflict, Code: queue.CodePreconditionFailed}
		}
		return nil
	}
	for name, others := range map[string]bool{"alone": false, "another change since": true} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create(t, "a", Config{})
			store := &losesWrite{Store: r.store, then: func() {
				if !others {
					return
				}
				if _, err := r.next().Update(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(time.Hour.Seconds())}); err != nil {
					t.Error(err)
				}
			}}
			s := New(Deps{Meta: store, IDs: queue.NewIDs(nil), Clock: r.clock})
			_, err := s.UpdateIf(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(60.0)}, fresh)
			if others != queue.Is(err, queue.KindOutcomeUnknown) || !others && err != nil {
				t.Errorf("ended with %v", err)
			}
			if _, err := s.UpdateIf(t.Context(), "a", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: ptr(3)}}, fresh); queue.CodeOf(err) != queue.CodePreconditionFailed {
				t.Errorf("a condition that does not hold: %v", err)
			}
		})
	}
}
