package maintenance_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// missWork gives the last topic a message for its trigger, of which the index knows nothing.
func (f *fixture) missWork() {
	f.create("z")
	f.addTrigger("z")
	f.Send("z", produce.Message{})
	f.clearIndex()
}

// Every tick has a new leader. The next pass begins an hour after the fixture's first, and takes 25 topics in five minutes.
func TestScanRepairsTheIndex(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create(numbered(100)...)
		f.missWork()
		wantEqual(f.t, "ticks", f.ticksUntil(200, func() bool { f.newLeader(); return f.woken["z"] }), 60+4*5)
		wantEqual(f.t, "entries", len(f.index()), 1)
	})
}

func TestScanOfManyTopicsEndsInTime_Slow(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create(numbered(20_000)...)
		f.missWork()
		f.Advance(time.Hour)
		f.ticksUntil(int(maintenance.PassTime/time.Minute), func() bool { return f.woken["z"] })
	})
}

// The leader fails at any step of the passes after the upgrade. Once they are complete, only the index can find the message.
func TestUpgradePutsExistingWorkIntoTheIndex(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateOlderData(t, func(f *fixture) {
			f.create("a", "b")
			f.sendIn("b", 30*time.Minute)
			f.newLeader(withIndex, testsys.WithFaults(plan))
			for range 2 {
				_, _ = f.tryTick()
			}
			f.newLeader(withIndex)
			f.ticks(3)
			f.newLeader(withIndex)
			f.tick()
			f.WantOps("a tick", "query activity 1", func() { f.tick() })
			wantEqual(f.t, "ticks", f.ticksUntil(30, func() bool { return f.Status("b").Messages == 1 }), 23)
		})
	})
}

// A request that was running during the upgrade writes no entry.
func TestWriteJustAfterTheUpgradeIsFound(t *testing.T) {
	simulateOlderData(t, func(f *fixture) {
		f.create("a")
		f.Advance(55 * time.Second)
		f.Send("a", produce.Message{})
		f.drain("a")
		f.newLeader(withIndex)
		f.tick()
		f.sendIn("a", 10*time.Minute)
		wantEqual(f.t, "entries", len(f.index()), 0)
		wantEqual(f.t, "ticks", f.ticksUntil(30, func() bool { return f.Status("a").Messages == 2 }), 10)
	})
}

func TestScanThatFillsTheIndexReportsThatItIsTooSlow(t *testing.T) {
	simulateOlderData(t, func(f *fixture) {
		f.create(numbered(200)...)
		f.options.Budget = 2500 * time.Millisecond
		f.newLeader(withIndex, testsys.WithMeta(slowStore{f.Meta, time.Second}))
		f.ticks(15)
		wantEqual(f.t, "overdue", fmt.Sprint(f.tick().Overdue), "[repair_scan]")
	})
}

// With many topics, the fast passes have the monitor check each one only every few minutes.
func TestBacklogJustAfterTheUpgradeGetsAnEntry(t *testing.T) {
	simulateOlderData(t, func(f *fixture) {
		f.create(append(numbered(1000), "a")...)
		f.Advance(time.Until(time.Now().Truncate(time.Minute).Add(115 * time.Second)))
		f.Send("a", produce.Message{})
		f.drain("a")
		f.newLeader(withIndex)
		f.tick()
		f.Send("a", produce.Message{})
		wantEqual(f.t, "entries from the writer", len(f.index()), 0)
		f.ticks(4)
		wantEqual(f.t, "entries from the scan", len(f.index()), 1)
	})
}

// On Lambda, several processes take turns at leading, and each remembers which topics it has found idle.
func TestEntryFromTheScanOfAnotherLeaderIsKept(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("a")
		f.Send("a", produce.Message{})
		f.drain("a")
		f.ticksUntil(10, func() bool { return len(f.index()) == 0 })
		f.Send("a", produce.Message{})
		f.clearIndex()
		f.Must(f.Activity.Reschedule(f.ctx, f.Topic("a").ID(), "a", activity.Entry{}, f.Millis()))
		f.tick()
		wantEqual(f.t, "entries", len(f.index()), 1)
	})
}
