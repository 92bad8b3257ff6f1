package host_test

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// createQuietTopics creates topics whose names sort before "orders".
func (a *account) createQuietTopics(n int) {
	a.t.Helper()
	sys := system.New(a.deps)
	for i := range n {
		if _, _, err := sys.Topics.Create(a.t.Context(), fmt.Sprintf("a%04d", i), topics.Config{}); err != nil {
			a.t.Fatal(err)
		}
	}
}

// callsToDeclare returns the store calls that a new leader makes to apply the triggers.
func (a *account) callsToDeclare(triggers []stack.Trigger) int64 {
	a.t.Helper()
	a.running.Wait()
	leader, before := a.start("leader", io.Discard), a.counts.Snapshot()
	if err := leader.Declare(a.t.Context(), triggers); err != nil {
		a.t.Fatal(err)
	}
	return a.counts.Snapshot().Sub(before).Calls()
}

func TestDeclaringDoesNotReadAllTopics(t *testing.T) {
	calls := make(map[int][2]int64)
	for _, quiet := range []int{1, 600} {
		inAccount(t, func(t *testing.T, a *account) {
			a.losing.Store(true) // dispatchers would make store calls too
			a.createQuietTopics(quiet)
			for range 3 { // the search has three pages
				a.callsToDeclare(billing(10))
			}
			time.Sleep(2 * time.Hour)
			calls[quiet] = [2]int64{a.callsToDeclare(billing(10)), a.callsToDeclare([]stack.Trigger{})}
			a.want(a.consume, "GET /subscriptions/billing/trigger", "", "trigger_not_found")
		})
	}
	if calls[1] != calls[600] {
		t.Errorf("store calls to keep and to remove a trigger, by the number of other topics: %v", calls)
	}
}

// Earlier versions kept no list of the topics with declared triggers.
func TestUnlistedTriggerIsFoundByOneSearch(t *testing.T) {
	for name, keptFor := range map[string]int{"removed before the search": 0, "removed after the search": 3} {
		t.Run(name, func(t *testing.T) {
			inAccount(t, func(t *testing.T, a *account) {
				a.createQuietTopics(600)
				a.tick(billing(10))
				key := record.ProgressKey("declared-triggers")
				if _, err := a.deps.Meta.Apply(t.Context(), meta.Delete{Key: key, Kind: meta.KindProgress, If: meta.Present()}); err != nil {
					t.Fatal(err)
				}
				for range keptFor {
					a.callsToDeclare(billing(10))
					a.want(a.consume, "GET /subscriptions/billing/trigger", "", "200 ")
				}
				for range max(1, 3-keptFor) { // each in a new process
					a.callsToDeclare([]stack.Trigger{})
				}
				a.want(a.consume, "GET /subscriptions/billing/trigger", "", "trigger_not_found")
			})
		})
	}
}

// slowReads is a store in which each read of one record takes a while.
type slowReads struct {
	meta.Store
	latency time.Duration
}

func (s slowReads) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	select {
	case <-time.After(s.latency):
		return s.Store.Get(ctx, key)
	case <-ctx.Done():
		return meta.Item{}, meta.Canceled(ctx, "get")
	}
}

func TestLongDeclarationContinuesInTheNextTick(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.losing.Store(true)
		a.tick(billing(10))
		triggers := make([]stack.Trigger, 100)
		for i := range triggers {
			triggers[i] = stack.Trigger{Topic: fmt.Sprintf("t%03d", i), Subscription: "s", Config: trigger.Config{Function: "f"}}
		}
		sys := system.New(a.deps)
		// Even the triggers that are in place take three reads each, so no tick can get from the first to the last.
		a.deps.Meta = slowReads{a.deps.Meta, 203 * time.Millisecond}
		leader := a.start("leader", io.Discard)
		for tick := 0; ; tick++ {
			ctx, cancel := context.WithTimeout(t.Context(), lifetime)
			err := leader.Declare(ctx, triggers)
			cancel()
			all, listErr := sys.Triggers.List(t.Context(), "")
			if err != nil || listErr != nil || tick > 30 {
				t.Fatalf("tick %d: %d triggers, errors %v and %v", tick, len(all), err, listErr)
			}
			if _, err := sys.Triggers.Get(t.Context(), "orders", "billing"); !queue.Is(err, queue.KindNotFound) {
				t.Fatalf("tick %d: got %v for the trigger that is no longer declared", tick, err)
			}
			if len(all) == len(triggers) {
				return
			}
		}
	})
}
