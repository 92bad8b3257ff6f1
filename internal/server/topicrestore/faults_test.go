package topicrestore_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// lostMessages is the number of messages that the subscription of newLostTopic has not finished.
const lostMessages = 9

// newLostTopic returns a deployment whose deleted topic needs each kind of step.
func newLostTopic(t *testing.T) *fixture {
	f := newFixture(t)
	config := delaysAllowed
	config.MinSegments = 2
	f.CreateTopic(topic, config)
	f.Subscribe(topic, "all", topics.SubscriptionConfig{})
	f.send("m", 7)
	f.Ack(topic, "all", testsys.Receipts(f.Claim(topic, "all", 1))...)
	f.upload([]byte("upload"), produce.Reference{Key: []byte("uploaded")})
	f.Send(topic, produce.Message{Key: []byte("object"), Body: filled(20<<10, 1)})
	f.Send(topic, produce.Message{Key: []byte("later"), DedupID: "name", Delay: time.Hour, HasDelay: true})
	f.Must(f.Schedules.Put(t.Context(), topic, "tick", record.Timing{Interval: time.Hour}, record.ScheduledMessage{}))
	f.lose()
	return f
}

// wantWhole checks the topic of newLostTopic, and that nothing else is left once the compactor has had its time.
func (f *fixture) wantWhole() {
	f.t.Helper()
	f.Restart()
	f.Must(f.Schedules.Get(f.t.Context(), topic, "tick"))
	f.Advance(8 * 24 * time.Hour)
	f.Must(f.Schedules.Run(f.t.Context()))
	f.compact()
	f.wantClean()
	f.Audit()
	f.wantSameDeliveries("all", lostMessages)
}

func (f *fixture) wantNoTopic() {
	f.t.Helper()
	_, err := f.NewProcess().Catalog.Reload(f.t.Context(), topic)
	teststore.WantCode(f.t, err, queue.CodeTopicNotFound)
}

func TestRestoreContinuesAfterEachFault_Slow(t *testing.T) {
	testEachStep(t, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
}

func TestRestoreContinuesAfterEachCrash(t *testing.T) { testEachStep(t, fault.CrashAfter) }

func testEachStep(t *testing.T, faults ...fault.Fault) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newLostTopic(t)
		report, err := f.try(plan, topicrestore.Request{})
		if err != nil {
			f.wantClean()
			if _, err := f.NewProcess().Catalog.Reload(t.Context(), topic); err == nil {
				f.Must(f.Schedules.Get(t.Context(), topic, "tick")) // which is written last
			}
			report = f.restore()
		}
		plan.Release()
		if report.Lost != 0 || report.Stored+report.Delayed != lostMessages+1 {
			t.Errorf("report = %+v", report)
		}
		f.wantWhole()
	}, faults...)
}

// TestCompactorRunsBetweenAnyTwoWrites stalls the restore before each of its writes, while the compactor removes the original and
// sweeps for orphans.
func TestCompactorRunsBetweenAnyTwoWrites(t *testing.T) {
	for _, stall := range []time.Duration{0, 2 * 24 * time.Hour, 8 * 24 * time.Hour} {
		for _, op := range []string{"transact", "put object"} {
			for n, fired := 1, true; fired; n++ {
				f := newLostTopic(t)
				plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
					f.Advance(stall)
					f.compact()
					f.wantNoTopic()
				}}, fault.Rule{Op: op, Nth: n, Fault: fault.Delay})
				if _, err := f.try(plan, topicrestore.Request{}); err != nil {
					if !queue.Is(err, queue.KindUnavailable) {
						t.Fatalf("stall of %s before %s %d: %v", stall, op, n, err)
					}
					f.restore()
				}
				f.wantWhole()
				fired = len(plan.Fired()) > 0
			}
		}
	}
}

func TestResumedRestoreCopiesNothingAgain(t *testing.T) {
	f := newLostTopic(t)
	// The name is taken just before the last transaction.
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.CreateTopic(topic, topics.Config{}) }}, fault.Rule{Op: "put name", Fault: fault.Delay})
	_, err := f.try(plan, topicrestore.Request{})
	teststore.WantCode(t, err, queue.CodeTopicExists)

	plan = noFaults()
	f.Must(f.try(plan, topicrestore.Request{As: "restored"}))
	for _, call := range plan.Calls() {
		if call.Op == "put object" {
			t.Errorf("the second restore has put %s", call.Key)
		}
	}
	f.Advance(time.Hour)
	f.resume("restored", "all")
	if got := f.drain("restored", "all"); len(got) != lostMessages {
		t.Errorf("delivered %q", got)
	}
}

func TestOneOfTwoConcurrentRestoresGivesWay(t *testing.T) {
	f := newLostTopic(t)
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.restore() }}, fault.Rule{Op: "put page", Nth: 1, Fault: fault.Delay})
	if _, err := f.try(plan, topicrestore.Request{}); !queue.Is(err, queue.KindConflict) {
		t.Errorf("the overtaken restore returned %v", err)
	}
	f.wantWhole()
}

func TestAbandonedRestoreIsRemoved(t *testing.T) {
	f := newLostTopic(t)
	if _, err := f.try(fault.NewPlan(fault.Options{}, fault.Rule{Op: "put name", Fault: fault.CrashBefore}), topicrestore.Request{}); err == nil {
		t.Fatal("the restore did not crash")
	}
	f.Advance(7 * 24 * time.Hour)
	f.Must(f.Schedules.Run(t.Context()))
	f.compact()
	f.wantNoTopic()
	f.Audit()
	if left := f.ObjectKeys(); len(left) > 0 {
		t.Errorf("the objects %v are left", left)
	}
}

// The orphan sweep lists the named topics and then those that are being removed. A restored topic moves from the second list to the first.
func TestRestoreFinishesBetweenAnyTwoQueriesOfTheOrphanSweep(t *testing.T) {
	for n, fired := 1, true; fired; n++ {
		f := newLostTopic(t)
		if _, err := f.try(fault.NewPlan(fault.Options{}, fault.Rule{Op: "put name", Fault: fault.CrashBefore}), topicrestore.Request{}); err == nil {
			t.Fatal("the restore was not interrupted")
		}
		f.Advance(2 * 24 * time.Hour)
		f.compact()
		plan := fault.NewPlan(fault.Options{Before: func(context.Context) { f.restore() }}, fault.Rule{Op: "query", Nth: n, Fault: fault.Delay})
		f.Must(f.NewProcess(testsys.WithFaults(plan)).Compact.CollectAll(t.Context()))
		fired = len(plan.Fired()) > 0
		if fired {
			f.wantWhole()
		}
	}
}
