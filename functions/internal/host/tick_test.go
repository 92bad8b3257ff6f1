package host_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/host"
	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// storeCalls returns the store calls that f makes, by name.
func (a *account) storeCalls(f func()) map[string]int64 {
	before := a.counts.Snapshot()
	f()
	calls := make(map[string]int64)
	for _, row := range a.counts.Snapshot().Sub(before).Rows {
		if row.Calls > 0 {
			calls[row.Op] = row.Calls
		}
	}
	return calls
}

// settle runs ticks until the entries of recent writes have left the activity index.
func (a *account) settle(triggers declarations) {
	for range 7 {
		a.tick(triggers)
	}
}

// wantTicks checks the store calls of the next n ticks together.
func (a *account) wantTicks(n int, triggers declarations, want map[string]int64) {
	a.t.Helper()
	got := a.storeCalls(func() {
		for range n {
			a.tick(triggers)
		}
	})
	if !maps.Equal(got, want) {
		a.t.Fatalf("%d ticks made the calls %v, want %v", n, got, want)
	}
}

// losingEvents runs f while no wake event arrives.
func (a *account) losingEvents(f func()) {
	a.losing.Store(true)
	f()
	a.running.Wait()
	a.losing.Store(false)
}

// brokenStore fails the calls for which fails returns true. The key of a query has only its partition.
type brokenStore struct {
	meta.Store
	fails func(key meta.Key) bool
}

var errNoResponse = &queue.Error{Op: "call", Kind: queue.KindOutcomeUnknown}

func (s brokenStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if s.fails(op.Target()) {
		return meta.Result{}, errNoResponse
	}
	return s.Store.Apply(ctx, op)
}

func (s brokenStore) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.fails(key) {
		return meta.Item{}, &queue.Error{Op: "get", Kind: queue.KindUnavailable}
	}
	return s.Store.Get(ctx, key)
}

func (s brokenStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if s.fails(meta.Key{PK: q.PK}) {
		return meta.Page{}, &queue.Error{Op: "query", Kind: queue.KindUnavailable}
	}
	return s.Store.Query(ctx, q)
}

func (a *account) startBroken(function string, out io.Writer, fails func(meta.Key) bool) *host.API {
	store := a.deps.Meta
	defer func() { a.deps.Meta = store }()
	a.deps.Meta = brokenStore{store, fails}
	return a.start(function, out)
}

func inIndex(key meta.Key) bool { return key.PK == record.ActivityPK }

// The index is read once in each tick, and the compactor's work once in 15.
func TestIdleTickStoreCalls(t *testing.T) {
	for _, n := range []int{1, 12} {
		inAccount(t, func(t *testing.T, a *account) {
			a.tick(nil)
			var topics []string
			for i := range n {
				topics = append(topics, "orders"+strings.Repeat("x", i))
			}
			triggers := billingOf(10, topics...)
			a.tick(triggers)
			a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
			a.want(a.leader, "PUT /schedules/daily", `{"interval":86400}`, "201 ")
			a.settle(triggers)
			a.hasHandled(1)
			idle := map[string]int64{"query activity": 45, "query": 3} // the schedule has an entry
			a.wantTicks(45, triggers, idle)

			// The hourly scan writes only its position.
			before := a.counts.Snapshot()
			for range 15 {
				a.tick(triggers)
			}
			if hourly := a.counts.Snapshot().Sub(before); hourly.Total().WriteUnits != 1 || hourly.Row("query topic").Calls < int64(n) {
				t.Errorf("the hourly scan made these calls:\n%v", hourly)
			}

			a.leader = a.start("leader", io.Discard)
			a.tick(triggers)
			a.wantTicks(45, triggers, idle)
		})
	}
}

func (a *account) clearIndex() {
	for entry, err := range meta.Records[*record.Activity](a.t.Context(), a.deps.Meta, meta.Range{PK: record.ActivityPK}) {
		if err == nil {
			_, err = a.deps.Meta.Apply(a.t.Context(), meta.Delete{Key: entry.Key(), Kind: entry.Kind()})
		}
		if err != nil {
			a.t.Fatal(err)
		}
	}
}

// In each case an idle leader gets new work, and no wake event tells it or a dispatcher.
func TestIdleLeaderNoticesWorkOnTime(t *testing.T) {
	const message = `{"messages":[{}]}`
	for name, c := range map[string]struct {
		before, change func(a *account)
		// ticks is the number of the tick after the change in which the trigger must get a message.
		ticks int
	}{
		"a message": {change: func(a *account) { a.want(a.produce, "POST /messages", message, `id":`) }, ticks: 1},
		"the first delayed message": {
			change: func(a *account) { a.want(a.produce, "POST /messages", `{"messages":[{"delay":1230}]}`, `"delayed_id"`) }, ticks: 20,
		},
		"a delayed message before a waiting one": {
			before: func(a *account) {
				a.want(a.produce, "POST /messages", `{"messages":[{"delay":86400}]}`, `"delayed_id"`)
			},
			change: func(a *account) { a.want(a.produce, "POST /messages", `{"messages":[{"delay":630}]}`, `"delayed_id"`) }, ticks: 10,
		},
		"a default delay": {
			before: func(a *account) { a.want(a.leader, "PATCH ", `{"default_delay":30}`, "200 ") },
			change: func(a *account) { a.want(a.produce, "POST /messages", message, `id":`) }, ticks: 1,
		},
		"a schedule": {change: func(a *account) { a.want(a.consume, "PUT /schedules/s", `{"interval":1170}`, "201 ") }, ticks: 20},
		"a seek": {
			before: func(a *account) { a.want(a.produce, "POST /messages", message, `id":`) },
			change: func(a *account) { a.want(a.consume, "POST /subscriptions/billing/seek", `{"to":"earliest"}`, "200 ") }, ticks: 1,
		},
		"a redrive": {
			before: func(a *account) {
				call(a.t, a.leader, event("PUT", "/v1/topics/dead", "{}", nil))
				call(a.t, a.produce, event("POST", "/v1/topics/dead/messages", message, nil))
			},
			change: func(a *account) {
				call(a.t, a.consume, event("POST", "/v1/topics/dead/redrive", `{"to":"orders"}`, nil))
			}, ticks: 1,
		},
		"a message that the index lacks, in the hourly scan": {
			change: func(a *account) {
				a.want(a.produce, "POST /messages", message, `id":`)
				a.clearIndex()
			}, ticks: 51,
		},
	} {
		t.Run(name, func(t *testing.T) {
			inAccount(t, func(t *testing.T, a *account) {
				a.tick(nil)
				a.want(a.leader, "PUT ", `{"delays":"allowed","max_delay":86400}`, "201 ")
				a.tick(billing(10))
				if c.before != nil {
					c.before(a)
				}
				a.settle(nil)
				if calls := a.tick(nil); calls > 2 {
					t.Fatalf("the leader is not idle: a tick made %d calls", calls)
				}
				handled := a.handled.Load()
				a.losingEvents(func() { c.change(a) })
				ticks := 0
				for ; a.handled.Load() == handled && ticks < 70; ticks++ {
					a.tick(nil)
				}
				if ticks != c.ticks {
					t.Errorf("the message was handled in tick %d, want %d", ticks, c.ticks)
				}
			})
		})
	}
}

// A process that has written an entry does not write it again for a while, even if a tick comes in between.
func TestLeaderWaitsForWritesThatShareAnEntry(t *testing.T) {
	for _, restart := range []bool{false, true} {
		inAccount(t, func(t *testing.T, a *account) {
			a.settle(billing(10))
			a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
			a.hasHandled(1)
			if restart {
				a.leader = a.start("leader", io.Discard)
			}
			for range 2 {
				time.Sleep(5 * time.Second)
				if err := a.leader.Run(t.Context(), stack.Leader{Source: stack.Tick}); err != nil {
					t.Fatal(err)
				}
			}
			a.losingEvents(func() { a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`) })
			a.tick(nil)
			a.hasHandled(2)
		})
	}
}

func TestTopicThatExpectsDelayedMessagesCostsNothing(t *testing.T) {
	inAccount(t, func(_ *testing.T, a *account) {
		a.want(a.leader, "PUT ", `{"default_delay":60}`, "201 ")
		a.settle(nil)
		a.wantTicks(5, nil, map[string]int64{"query": 5})
	})
}

func TestQuietSegmentsAreMergedBeforeTheLeaderIsIdle(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.want(a.leader, "PUT ", "{}", "201 ")
		a.settle(nil)
		open := func() *catalog.Map {
			m, err := a.consume.System.Catalog.Reload(t.Context(), "orders")
			if err != nil {
				t.Fatal(err)
			}
			return m
		}
		a.want(a.consume, fmt.Sprintf("POST /segments/%s/split", open().Open[0].ID), "{}", "200 ")
		for range 45 {
			a.tick(nil)
		}
		if n := len(open().Open); n != 1 {
			t.Errorf("%d segments are open, want 1", n)
		}
		a.wantTicks(3, nil, map[string]int64{"query": 3})
	})
}

func TestChangeFailsWithoutItsEntry(t *testing.T) {
	inAccount(t, func(_ *testing.T, a *account) {
		a.want(a.leader, "PUT ", "{}", "201 ")
		a.want(a.startBroken("leader", io.Discard, inIndex), "PUT /schedules/s", `{"interval":60}`, "503 ")
		a.want(a.leader, "GET /schedules/s", "", "404 ")
	})
}

// A tick that could not read something must be repeated, whichever call failed.
func TestFailedTickDoesNotMakeTheLeaderIdle(t *testing.T) {
	for failing, failed := int64(1), true; failed; failing++ {
		inAccount(t, func(t *testing.T, a *account) {
			a.tick(billing(10))
			a.losingEvents(func() { a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`) })
			time.Sleep(10 * time.Minute)
			var calls atomic.Int64
			a.leader = a.startBroken("leader", io.Discard, func(meta.Key) bool { return calls.Add(1) == failing })
			a.losingEvents(func() { _ = a.leader.Run(t.Context(), stack.Leader{Source: stack.Tick, Dispatcher: "consume"}) })
			failed = calls.Load() >= failing
			if !failed {
				return
			}
			a.tick(nil)
			a.hasHandled(1)
		})
	}
}

// With metrics=all, the alarms expect the same metrics from every tick.
func TestIdleTickWritesTheMetricsOfABusyOne(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		var log bytes.Buffer
		a.env = map[string]string{"SPILLWAY_METRICS": "all", "SPILLWAY_AGES": "orders/billing"}
		a.leader = a.start("leader", &log)
		a.want(a.consume, "PUT ", "{}", "201 ")
		time.Sleep(time.Hour)
		a.tick(nil)
		busy := metricsIn(t, &log)
		a.settle(nil)
		log.Reset()
		a.wantTicks(1, nil, map[string]int64{"query": 1})
		if idle := metricsIn(t, &log); idle != busy || !strings.Contains(busy, "Runs=1") {
			t.Errorf("an idle tick wrote %s, and a busy one %s", idle, busy)
		}
	})
}

// The standard stack has no metric Problems, so its alarm is that for the leader's failures.
func TestOverdueWorkFailsTheTick(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.want(a.consume, "PUT ", "{}", "201 ")
		a.settle(nil)
		a.want(a.produce, "POST /messages", `{"messages":[{}]}`, `"id"`)
		leader := a.startBroken("leader", io.Discard, func(key meta.Key) bool { return strings.HasPrefix(key.PK, "t/") })
		for minute := 1; minute <= 15; minute++ {
			time.Sleep(time.Minute)
			err := leader.Run(t.Context(), stack.Leader{Source: stack.Tick})
			if overdue := err != nil && strings.Contains(err.Error(), "background work is overdue"); overdue != (minute == 15) {
				t.Fatalf("minute %d: %v", minute, err)
			}
		}
		if got := call(t, a.consume, event("GET", "/v1/overview", "", nil)); !strings.Contains(got.Body, `"work_overdue"`) {
			t.Errorf("the overview lacks the problem: %s", got.Body)
		}
		a.tick(nil)
		if got := call(t, a.consume, event("GET", "/v1/overview", "", nil)); strings.Contains(got.Body, `"work_overdue"`) {
			t.Errorf("the problem remains after a working leader has caught up: %s", got.Body)
		}
	})
}

// endlessWork is a store in which reading the compactor's work takes all the time that the caller has.
type endlessWork struct{ meta.Store }

func (s endlessWork) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == record.WorkPK(0) {
		<-ctx.Done()
	}
	return s.Store.Query(ctx, q)
}

func TestCompactorThatRunsOutOfTimeStillSweeps(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.deps.Meta = endlessWork{a.deps.Meta}
		ctx, cancel := context.WithTimeout(t.Context(), 270*time.Second)
		defer cancel()
		calls := a.storeCalls(func() {
			if err := a.start("compactor", io.Discard).Compact(ctx); err != nil {
				t.Error(err)
			}
		})
		if calls["put progress"] != 2 {
			t.Errorf("want both sweeps to store their position, got the calls %v", calls)
		}
	})
}
