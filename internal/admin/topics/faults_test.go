package topics

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// allFaults returns the default faults, plus throttling and store calls that arrive late or twice.
func allFaults() []fault.Fault {
	return append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)
}

// countOpenSegments returns the number of a topic's open segments. It fails the test if the segments do not tile the
// ring or one lacks its head.
func countOpenSegments(t *testing.T, store *memmeta.Store, s *Service, name string) int {
	t.Helper()
	m, err := s.catalog.Reload(t.Context(), name)
	if err != nil {
		t.Fatalf("open: %v", err)
	}
	if !tilesEvenly(m) {
		t.Error("the segments do not tile the ring")
	}
	for _, seg := range m.Segments {
		if _, err := store.Get(t.Context(), record.HeadKey(seg.ID)); err != nil {
			t.Errorf("head of %s: %v", seg.ID, err)
		}
	}
	return len(m.Open)
}

func TestCreateAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		cfg := Config{MinSegments: 120}
		_, _, err := f.faultyProcess(plan).Create(t.Context(), "a", cfg)
		plan.Release() // delivers the late store calls
		if err == nil && countOpenSegments(t, f.Records, f.newProcess(), "a") != 120 {
			t.Error("Create succeeded, but the topic is incomplete")
		}
		if notes, qerr := f.Records.Query(t.Context(), meta.Range{PK: record.WorkPK(0), Limit: 1}); qerr != nil || err == nil && len(notes.Items) > 0 {
			t.Errorf("got the removal records %v, %v; want none after a successful Create", notes.Items, qerr)
		}
		// Repeating the creation must yield a complete topic, whatever the first attempt left behind.
		if _, _, err := f.newProcess().Create(t.Context(), "a", cfg); err != nil {
			t.Fatalf("retry: %v", err)
		}
		if n := countOpenSegments(t, f.Records, f.newProcess(), "a"); n != 120 {
			t.Errorf("got %d segments, want 120", n)
		}
	}, allFaults()...)
}

func TestDeleteAtEachFault(t *testing.T) {
	for _, finish := range []string{"delete", "create"} {
		t.Run(finish, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newFixture(t)
				st := f.create(t, "a", Config{MinSegments: 2})
				err := f.faultyProcess(plan).Delete(t.Context(), "a")
				plan.Release()
				if err != nil {
					if finish == "delete" {
						if err := f.newProcess().Delete(t.Context(), "a"); err != nil && queue.CodeOf(err) != queue.CodeTopicNotFound {
							t.Fatalf("retry: %v", err)
						}
					}
				}
				if finish == "create" {
					fresh, created, err := f.newProcess().Create(t.Context(), "a", Config{MinSegments: 3})
					if !created {
						// The deletion never began, so the old topic still exists.
						teststore.WantCode(t, err, queue.CodeTopicExists)
						return
					}
					if fresh.ID() == st.ID() {
						t.Error("the new topic has the deleted topic's id")
					}
				}
				for _, seg := range st.Segments {
					h, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(seg.ID))
					if err != nil || !h.Sealed {
						t.Errorf("a head of the deleted topic is open: %v", err)
					}
				}
			}, allFaults()...)
		})
	}
}

func TestUpdateAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.create(t, "a", Config{})
		_, err := f.faultyProcess(plan).Update(t.Context(), "a", wire.TopicPatch{Attributes: map[string]*string{"x": new("1")}})
		plan.Release()
		m, rerr := f.newProcess().catalog.Open(t.Context(), "a")
		if rerr != nil {
			t.Fatal(rerr)
		}
		if err == nil && m.Topic.Config.Attributes["x"] != "1" {
			t.Error("the update was acknowledged, but is not stored")
		}
	}, allFaults()...)
}

func TestSubscriptionAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		f.create(t, "a", Config{})
		s := f.faultyProcess(plan)
		sub, _, err := s.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{})
		if err == nil {
			var moved *record.Subscription
			if moved, err = s.Seek(t.Context(), "a", "s", Start{Kind: StartLatest}); err == nil {
				if moved.ID == sub.ID {
					t.Error("Seek did not change the subscription's id")
				}
				err = s.DeleteSubscription(t.Context(), "a", "s")
			}
		}
		plan.Release()
		_, have := f.newProcess().Subscription(t.Context(), "a", "s")
		if err == nil {
			teststore.WantCode(t, have, queue.CodeSubscriptionNotFound)
		}
		if _, _, err := f.newProcess().CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); err != nil {
			t.Errorf("create again: %v", err)
		}
	}, allFaults()...)
}

// lostResponse loses the response to the first transaction, and calls then before it returns.
type lostResponse struct {
	meta.Store
	then func()
	// throttle makes all later transactions fail as throttled.
	throttle bool
	lost     bool
}

func (s *lostResponse) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if s.lost && s.throttle {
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

// A deletion whose response was lost must not delete a subscription that was created again in the meantime.
func TestRetriedDeleteSparesARecreatedSubscription(t *testing.T) {
	f := newFixture(t)
	f.create(t, "a", Config{})
	f.Must(f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}))
	store := &lostResponse{Store: f.Records}
	store.then = func() {
		f.Advance(1)
		f.Advance(queue.ClockSlack)
		if _, created, err := f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}); err != nil || !created {
			t.Errorf("second creation = %v, %v; want true, nil", created, err)
		}
	}
	here := f.serviceOn(store)
	if err := here.DeleteSubscription(t.Context(), "a", "s"); err != nil {
		t.Error(err)
	}
	if _, err := f.Subscription(t.Context(), "a", "s"); err != nil {
		t.Errorf("the second subscription is gone: %v", err)
	}
}

// If one attempt may have taken effect and the next is throttled, the error must not claim that nothing was changed.
func TestThrottledRetryKeepsTheOutcomeUnknown(t *testing.T) {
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
			f := newFixture(t)
			f.create(t, "a", Config{})
			f.Must(f.CreateSubscription(t.Context(), "a", "s", SubscriptionConfig{}, Start{}))
			// The first attempt has no effect but an unknown outcome; the second is throttled.
			store := &lostResponse{Store: noTransactions{f.Records}, then: func() {}, throttle: true}
			err := call(f.serviceOn(store), t.Context())
			if !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("got error %v, want an unknown outcome", err)
			}
		})
	}
}

// noTransactions discards all transactions.
type noTransactions struct{ meta.Store }

func (noTransactions) Transact(context.Context, []meta.Op) ([]meta.Result, error) { return nil, nil }

// A creation that may have taken effect is neither reported as rejected nor repeated, whatever other processes did
// before its next attempt.
func TestUnconfirmedCreationKeepsTheOutcomeUnknown(t *testing.T) {
	subscribe := func(s *Service, ctx context.Context, topic, name string) error {
		_, _, err := s.CreateSubscription(ctx, topic, name, SubscriptionConfig{}, Start{})
		return err
	}
	for name, c := range map[string]struct {
		call func(*Service, context.Context) error
		// wrap, if set, wraps the store of the call. then is what another process does once the first response is lost.
		wrap func(meta.Store) meta.Store
		then func(*Service, context.Context) error
	}{
		"the subscription is deleted and the topic changes": {
			call: func(s *Service, ctx context.Context) error { return subscribe(s, ctx, "a", "s") },
			then: func(s *Service, ctx context.Context) error {
				return errors.Join(s.DeleteSubscription(ctx, "a", "s"), subscribe(s, ctx, "a", "other"))
			},
		},
		"the name is taken while the first attempt is in flight": {
			call: func(s *Service, ctx context.Context) error {
				_, _, err := s.Create(ctx, "new", Config{})
				return err
			},
			wrap: func(s meta.Store) meta.Store { return &skipFirstTransaction{Store: s} },
			then: func(s *Service, ctx context.Context) error {
				_, _, err := s.Create(ctx, "new", Config{MinSegments: 2})
				return err
			},
		},
		"the driver's resend fails and then the store is unavailable": {
			call: func(s *Service, ctx context.Context) error { return subscribe(s, ctx, "a", "s") },
			wrap: func(s meta.Store) meta.Store { return &unavailableAfterWrite{Store: s} },
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.create(t, "a", Config{})
			var store meta.Store = f.Records
			if c.wrap != nil {
				store = c.wrap(store)
			}
			if c.then != nil {
				store = &lostResponse{Store: store, then: func() {
					if err := c.then(f.newProcess(), t.Context()); err != nil {
						t.Error(err)
					}
				}}
			}
			err := c.call(f.serviceOn(store), t.Context())
			if !queue.Is(err, queue.KindOutcomeUnknown) {
				t.Errorf("got error %v, want an unknown outcome", err)
			}
		})
	}
}

// skipFirstTransaction discards the first transaction.
type skipFirstTransaction struct {
	meta.Store
	skipped bool
}

func (s *skipFirstTransaction) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if !s.skipped {
		s.skipped = true
		return nil, nil
	}
	return s.Store.Transact(ctx, ops)
}

// unavailableAfterWrite fails a transaction as the DynamoDB driver does when one attempt is lost and the resend fails
// its condition. After that, its reads fail.
type unavailableAfterWrite struct {
	meta.Store
	remaining bool
}

func (s *unavailableAfterWrite) Transact(_ context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.remaining = true
	return nil, &queue.Error{
		Op: "test", Kind: queue.KindOutcomeUnknown,
		Err: &meta.ConditionFailed{Op: ops[0].Name(), Key: ops[0].Target(), Reason: meta.ReasonExists},
	}
}

func (s *unavailableAfterWrite) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.remaining {
		return meta.Item{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

// lostApplyResponse is like lostResponse for Apply.
type lostApplyResponse struct {
	meta.Store
	then func()
	lost bool
}

func (s *lostApplyResponse) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := s.Store.Apply(ctx, op)
	if s.lost {
		return res, err
	}
	s.lost = true
	s.then()
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
}

// An update whose response was lost may have broken its own precondition. It is known to have succeeded if the topic
// has not changed since; otherwise its outcome is unknown.
func TestPreconditionAfterALostResponse(t *testing.T) {
	fresh := func(topic *record.Topic) error {
		if topic.Config.DefaultTTL != 0 {
			return &queue.Error{Kind: queue.KindConflict, Code: queue.CodePreconditionFailed}
		}
		return nil
	}
	for name, others := range map[string]bool{"alone": false, "another change since": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.create(t, "a", Config{})
			store := &lostApplyResponse{Store: f.Records, then: func() {
				if !others {
					return
				}
				if _, err := f.newProcess().Update(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(time.Hour.Seconds())}); err != nil {
					t.Error(err)
				}
			}}
			s := f.serviceOn(store)
			_, err := s.UpdateIf(t.Context(), "a", wire.TopicPatch{DefaultTTL: new(60.0)}, fresh)
			if others != queue.Is(err, queue.KindOutcomeUnknown) || !others && err != nil {
				t.Errorf("got error %v; want an unknown outcome after another change, and otherwise success", err)
			}
			if _, err := s.UpdateIf(t.Context(), "a", wire.TopicPatch{Scaling: &wire.Scaling{MinSegments: new(3)}}, fresh); queue.CodeOf(err) != queue.CodePreconditionFailed {
				t.Errorf("got error %v, want a failed precondition", err)
			}
		})
	}
}
