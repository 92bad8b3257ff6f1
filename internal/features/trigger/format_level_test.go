package trigger_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// failLevelRead raises the format level just before the dispatchers' nth read of it, and fails that read. The fixture must
// start at FormatBase, because a process that has seen a sufficient level does not read it again.
func (f *fixture) failLevelRead(nth int) *fault.Plan {
	raise := func(ctx context.Context) { f.Must(record.RaiseFormatLevel(ctx, f.Records, f.IDs, record.FormatLatest)) }
	raising := fault.NewPlan(fault.Options{Before: raise}, fault.Rule{Key: record.FormatKey().PK, Nth: nth, Fault: fault.Delay})
	failing := fault.NewPlan(fault.Options{}, fault.Rule{Key: record.FormatKey().PK, Nth: nth, Fault: fault.FailBefore})
	f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return fault.Meta(fault.Meta(s, failing), raising) } })
	return failing
}

func TestDropKeepsItsReplayPointIfALevelReadFails(t *testing.T) {
	simulate(t, setup{level: record.FormatBase}, func(f *fixture) {
		plan := f.failLevelRead(1)
		f.setHandler(func(b trigger.Batch) trigger.Result {
			return trigger.ForwarderOf(&b).Forward(f.ctx, &b, []trigger.Output{{DropReason: "no queue"}})
		})
		sent := f.Millis()
		f.send(1)
		f.runMinutes(2)
		f.want("faults", len(plan.Fired()), 1)
		f.want("drops", f.health().Drops.Messages, 1)
		f.want("replay point", f.health().ReplayFrom, sent)
		f.want("messages left", f.remaining("t"), 0)
	})
}

func TestDuplicateIsCountedIfALevelReadFails(t *testing.T) {
	for name, nth := range map[string]int{"when the fan-out starts": 1, "when the forward counts": 2} {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, setup{level: record.FormatBase}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
				plan := f.failLevelRead(nth)
				m := produce.Message{Key: []byte("a"), Body: []byte("0"), DedupID: "same"}
				f.produce(m, m)
				f.runMinutes(2)
				f.want("faults", len(plan.Fired()), 1)
				f.want("duplicates", f.health().Duplicates, 1)
				f.wantForwarded(1)
			})
		})
	}
}

func TestDamagedLevelDoesNotStopAForwardAtADuplicateOrDrop(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{DedupWindow: shortWindow}, func(f *fixture) {
		f.Records.Damage(record.FormatKey())
		m := produce.Message{Key: []byte("a"), Body: []byte("0"), DedupID: "same"}
		f.produce(m, m)
		f.runMinutes(2)
		f.want("messages left after a duplicate", f.remaining("t"), 0)
		f.want("messages forwarded", f.remaining("to"), 1)
	})
	simulate(t, setup{}, func(f *fixture) {
		f.Records.Damage(record.FormatKey())
		f.setHandler(func(b trigger.Batch) trigger.Result {
			return trigger.ForwarderOf(&b).Forward(f.ctx, &b, []trigger.Output{{DropReason: "no queue"}})
		})
		f.send(1)
		f.runMinutes(2)
		f.want("messages left after a drop", f.remaining("t"), 0)
	})
}

func TestAsynchronousModeNeedsLevel10(t *testing.T) {
	simulate(t, setup{level: record.FormatDistribution, callTime: 5 * sec}, func(f *fixture) {
		async := trigger.Config{Function: "f", Mode: queue.TriggerAsync, JobTimeout: time.Hour}
		_, _, err := f.Triggers.Put(f.ctx, "t", "s", async)
		if !queue.Is(err, queue.KindInvalid) || !strings.Contains(err.Error(), "format-level --raise 10") {
			t.Errorf("Put at level 9: got %v, want an error that says how to raise the level", err)
		}
		f.send(200) // enough for a lease, whose release must store nothing of level 10
		f.wantIdle(time.Minute, 200)

		f.Must(record.RaiseFormatLevel(f.ctx, f.Records, f.IDs, record.FormatLatest))
		f.Must(f.Triggers.Put(f.ctx, "t", "s", async))
	})
}
