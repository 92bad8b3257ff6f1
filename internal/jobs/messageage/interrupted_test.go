package messageage_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// interruptingStore calls interrupt before its nth read.
type interruptingStore struct {
	meta.Store
	readsLeft atomic.Int64
	interrupt func()
}

func (s *interruptingStore) beforeRead() {
	if s.readsLeft.Add(-1) == 0 {
		s.interrupt()
	}
}

func (s *interruptingStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	s.beforeRead()
	return s.Store.Get(ctx, key)
}

func (s *interruptingStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	s.beforeRead()
	return s.Store.GetAll(ctx, keys)
}

func (s *interruptingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	s.beforeRead()
	return s.Store.Query(ctx, q)
}

// atEachRead runs scenario on a topic with waiting and delayed messages, once for each read that its leader makes.
// The leader's store calls interrupt before that read.
func atEachRead(t *testing.T, scenario func(f *fixture, store *interruptingStore)) {
	t.Helper()
	for n := int64(1); ; n++ {
		f := newFixture(t)
		f.CreateTopic("a", topics.Config{Delays: record.DelaysAllowed})
		f.Subscribe("a", "s", topics.SubscriptionConfig{})
		for range 40 { // enough to roll the head into a page
			f.produce("a", 0)
		}
		f.Send("a", produce.Message{Body: []byte("x"), Delay: time.Second, HasDelay: true})
		f.Advance(time.Minute)
		store := &interruptingStore{Store: f.Records}
		store.readsLeft.Store(n)
		f.leader = f.NewProcess(testsys.WithMeta(store))
		scenario(f, store)
		if t.Failed() {
			t.Fatalf("interrupted before read %d", n)
		}
		if store.readsLeft.Load() > 0 {
			if n < 4 {
				t.Fatalf("the leader made %d reads, want at least 3", n-1)
			}
			return
		}
	}
}

// An error of a scheduled run raises an alarm, so a run that merely uses up its time must not return one.
func TestRunOutOfTimeIsNoFailure(t *testing.T) {
	atEachRead(t, func(f *fixture, store *interruptingStore) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		store.interrupt = cancel
		if _, err := f.leader.MessageAge.Measure(ctx); err != nil {
			t.Errorf("got %v, want no error", err)
		}
		f.wantAge(2*time.Minute, 1) // the next run continues
	})
}

// Nor may an operator's change of a topic fail the steps of the leader's run that read every topic.
func TestConcurrentChangeIsNoFailure(t *testing.T) {
	ctx, last := context.Background(), teststore.LastError
	for name, change := range map[string]func(f *fixture) error{
		"delete topic":        func(f *fixture) error { return f.Topics.Delete(ctx, "a") },
		"delete subscription": func(f *fixture) error { return f.Topics.DeleteSubscription(ctx, "a", "s") },
		"seek":                func(f *fixture) error { return last(f.Topics.Seek(ctx, "a", "s", topics.Start{})) },
		"rename":              func(f *fixture) error { return last(f.Topics.Rename(ctx, "a", "b", false)) },
		"fence":               func(f *fixture) error { return last(f.Topics.Fence(ctx, "a", "token", nil)) },
		"seal":                func(f *fixture) error { return last(f.Delay.Seal(ctx, "a", false)) },
		"purge":               func(f *fixture) error { return last(f.Delay.Purge(ctx, "a")) },
		"split": func(f *fixture) error {
			return last(f.Scale.Split(ctx, scale.SplitRequest{Topic: "a", Segment: f.Topic("a").Segments[0].ID}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { // a seal and a purge wait for caches to expire
				atEachRead(t, func(f *fixture, store *interruptingStore) {
					store.interrupt = func() {
						if err := change(f); err != nil {
							t.Error(err)
						}
					}
					err := errors.Join(last(f.leader.MessageAge.Measure(ctx)), last(f.leader.Delay.PromoteAll(ctx)))
					if err != nil {
						t.Errorf("got %v, want no error", err)
					}
				})
			})
		})
	}
}
