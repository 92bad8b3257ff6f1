package compact_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// dueWork prepares work that one run completes, and returns the check of its result. Each is as small as its path allows,
// because it is repeated for every store call.
type dueWork func(f *fixture) (check func())

func eachDueWork(t *testing.T, test func(*testing.T, dueWork)) {
	for name, work := range map[string]dueWork{
		"age":              dueByAge,
		"age, paid":        func(f *fixture) func() { f.paidCalls = true; return dueByAge(f) },
		"size":             dueBySize,
		"consumed":         dueByConsumption,
		"sealed segments":  dueInSealedSegments,
		"empty segments":   dueSegmentRemoval,
		"parent of a fork": dueBehindFork,
		"fork":             dueInFork,
		"raised age":       duePayloadMove,
		"shared objects":   dueSharedObjects,
		"forked archive":   dueInForkedArchive,
	} {
		t.Run(name, func(t *testing.T) { test(t, work) })
	}
}

func dueByAge(f *fixture) func() {
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	f.sendRolled("one", 2, 9000)
	f.Send("one", sized(1, 10)...)
	f.consumeUpTo("one", "sub", 1)
	f.Advance(2 * time.Hour)
	f.Send("one", sized(1, 7)...)
	return func() {
		f.wantCounts("one", "1 kept (7 B), 3 age (18010 B), 2 unread")
		f.wantRefs(1)
	}
}

// The truncation comes before the limit, so the pass must first count the bytes below the start.
func dueBySize(f *fixture) func() {
	f.CreateTopic("one", topics.Config{})
	f.sendRolled("one", 4, 10)
	f.truncateAt("one", 1)
	f.Advance(time.Hour)
	f.run()
	topic := *f.Topic("one").Topic
	topic.Config.Retention.Bytes = 10 // below the minimum of the API, to keep the bodies small
	f.PutRecord(&topic)
	f.scheduleRetention("one")
	return func() {
		f.wantCounts("one", "1 kept (10 B), 2 bytes (20 B), 1 truncated (10 B), 0 unread")
		f.wantRefs(1)
	}
}

func dueByConsumption(f *fixture) func() {
	f.CreateTopic("one", withRetention(topics.Retention{Consumed: time.Minute}))
	f.sendRolled("one", 3, 10)
	for i, name := range []string{"sub", "fast"} {
		f.Subscribe("one", name, topics.SubscriptionConfig{})
		f.consumeUpTo("one", name, i+1)
	}
	f.Advance(time.Hour)
	return func() {
		f.wantCounts("one", "2 kept (20 B), 1 consumed (10 B), 0 unread")
		f.wantRefs(2)
	}
}

func dueInSealedSegments(f *fixture) func() {
	f.createArchived()
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	f.Advance(2 * day)
	return func() {
		f.wantCounts("one", "0 kept (0 B), 2 age (20 B), 2 unread")
		f.wantRefs(0)
	}
}

func dueSegmentRemoval(f *fixture) func() {
	f.createArchived()
	f.Subscribe("one", "sub", topics.SubscriptionConfig{})
	f.consumeUpTo("one", "sub", 1)
	f.Advance(2 * day)
	f.run()
	f.Advance(7 * day)
	return func() { f.wantArchived(0) }
}

func dueBehindFork(f *fixture) func() {
	f.CreateTopic("one", withRetention(topics.Retention{Age: time.Hour}))
	f.sendRolled("one", 2, 9000)
	f.forkTopic("one", "fork")
	f.setAge("fork", 0)
	f.truncateAt("one", 1)
	f.sendRolled("one", 2, 9000)
	f.Advance(30 * time.Minute)
	f.run()
	f.Advance(2 * time.Hour)
	f.Send("one", sized(1, 7)...)
	return func() {
		f.wantCounts("one", "1 kept (7 B), 3 age (27000 B), 1 truncated (9000 B), 0 unread")
		f.wantCounts("fork", "2 kept (18000 B), 0 unread")
		f.wantRefs(3)
	}
}

func dueInFork(f *fixture) func() {
	f.CreateTopic("one", topics.Config{})
	f.sendRolled("one", 1, 10)
	f.Advance(2 * time.Hour)
	f.sendRolled("one", 1, 7)
	f.forkTopic("one", "fork")
	f.Subscribe("fork", "sub", topics.SubscriptionConfig{})
	f.setAge("fork", time.Hour)
	f.scheduleRetention("fork")
	return func() {
		f.wantCounts("one", "2 kept (17 B), 0 unread")
		f.wantCounts("fork", "1 kept (7 B), 1 age (10 B), 1 unread")
	}
}

func dueInForkedArchive(f *fixture) func() {
	f.createArchived()
	f.forkTopic("one", "fork")
	f.run()
	f.Advance(time.Hour)
	f.Send("one", sized(1, 7)...)
	f.setAge("one", time.Hour)
	f.scheduleRetention("one")
	return func() {
		f.wantCounts("one", "1 kept (7 B), 2 age (20 B), 0 unread")
		f.wantCounts("fork", "2 kept (20 B), 0 unread")
	}
}

func duePayloadMove(f *fixture) func() {
	f.paidCalls = true
	f.CreateTopic("one", withRetention(topics.Retention{Age: day}))
	f.sendRolled("one", 1, 10)
	f.Send("one", sized(1, 10)...)
	f.Advance(time.Hour)
	f.setAge("one", 30*day)
	return func() {
		f.wantCounts("one", "2 kept (20 B), 0 unread")
		if runs := f.ownedRuns(); slices.ContainsFunc(runs, func(r record.Run) bool { return r.Inline }) {
			f.T.Errorf("some bodies are still in payload records: %+v", runs)
		}
	}
}

// Of two objects with dead letters, only the second is still needed.
func dueSharedObjects(f *fixture) func() {
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("one", topics.Config{})
	f.Subscribe("one", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
	for range 2 {
		f.Send("one", large(1)...)
		f.deadLetter(f.Process, "one", 1)
	}
	f.truncateAt("one", 2)
	f.truncateAt("dead", 1)
	f.Advance(time.Hour)
	f.run()
	f.Advance(queue.GracePeriod + time.Minute)
	return func() {
		f.wantCounts("dead", "1 kept (9000 B), 1 truncated (9000 B), 0 unread")
		if got := f.ObjectKeys(); len(got) != 1 {
			f.T.Errorf("got the objects %q, want one", got)
		}
	}
}

// listingCompactor returns a compactor that lists even a few dropped runs in an object, if requests are paid.
func (f *fixture) listingCompactor(plan *fault.Plan) *compact.Service {
	s := f.compactor(f.Faulty(plan))
	s.MinListed = 1
	return s
}

// completeWork runs a compactor until abandoned leases have expired, checks the result, and then checks that nothing leaks.
func (f *fixture) completeWork(check func()) {
	f.T.Helper()
	s := f.compactor(f.Records, f.Objects)
	for range 3 {
		f.Advance(3 * time.Minute)
		f.Must(s.Run(f.T.Context()))
	}
	check()
	f.Must(f.collectWith(s))
	f.Audit()
}

// wantReported checks that an operation has failed exactly if one of its store calls has.
func (f *fixture) wantReported(plan *fault.Plan, err error) {
	f.T.Helper()
	if failed := len(plan.Fired()); (failed > 0) != (err != nil) {
		f.T.Errorf("got %v after %d failed store calls", err, failed)
	}
}

func TestRunReportsEachFailedStoreCall(t *testing.T) {
	eachDueWork(t, func(t *testing.T, work dueWork) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			f := newFixture(t)
			check := work(f)
			_, err := f.listingCompactor(plan).Run(t.Context())
			f.wantReported(plan, err)
			f.completeWork(check)
		}, fault.FailBefore)
	})
}

func TestConcurrentRunsCountEachDropOnce(t *testing.T) {
	eachDueWork(t, func(t *testing.T, work dueWork) {
		eachCall(t, "transact", func(t *testing.T, rule fault.Rule) *fault.Plan {
			f := newFixture(t)
			check := work(f)
			plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.run() }}, rule)
			f.Must(f.listingCompactor(plan).Run(t.Context()))
			f.completeWork(check)
			return plan
		})
	})
}

// eachCall runs a scenario with a rule that delays its first call of op, then its second, and so on. The scenario returns its plan.
func eachCall(t *testing.T, op string, scenario func(*testing.T, fault.Rule) *fault.Plan) {
	for n, more := 1, true; more; n++ {
		more = false
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			more = len(scenario(t, fault.Rule{Op: op, Nth: n, Fault: fault.Delay}).Fired()) > 0
		})
	}
}

func TestCompletedWorkIsNotRepeated(t *testing.T) {
	eachDueWork(t, func(t *testing.T, work dueWork) {
		f := newFixture(t)
		check := work(f)
		f.run()
		check()
		f.run() // a fork's pass makes that of its parent due
		f.WantOps("the next run", "query 1", func() { f.Must(f.compactor(f.Stores.Meta, f.Stores.Blob).Run(t.Context())) })
	})
}
