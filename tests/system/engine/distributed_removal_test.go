package engine

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestDistributedCursorIsRemoved(t *testing.T) {
	for name, remove := range map[string]func(f *distributedFixture){
		"topic":        func(f *distributedFixture) { f.Must(f.Topics.Delete(f.t.Context(), "orders")) },
		"subscription": func(f *distributedFixture) { f.Must(f.Topics.DeleteSubscription(f.t.Context(), "orders", "billing")) },
		"seek": func(f *distributedFixture) {
			f.Must(f.Topics.Seek(f.t.Context(), "orders", "billing", topics.Start{Kind: topics.StartEarliest}))
			f.wantDrained("orders", "billing", distributedTotal)
		},
		"purge": func(f *distributedFixture) {
			if n, err := f.Backlog.Purge(f.t.Context(), "orders", "billing"); n != distributedTotal-1 || err != nil {
				f.t.Errorf("purged %d messages with error %v, want %d", n, err, distributedTotal-1)
			}
			f.wantDrained("orders", "billing", 0)
		},
		"without its first record": func(f *distributedFixture) {
			f.Must(f.Topics.DeleteSubscription(f.t.Context(), "orders", "billing"))
			f.Must(f.Records.Apply(f.t.Context(), meta.Delete{Key: f.firstRecord().Key()}))
		},
		"segment": func(f *distributedFixture) {
			f.Restart(func(d *system.Deps) { d.KeepSealed = 1 })
			for range 3 { // only archived segments are removed
				low, high := f.SplitSegment(f.Topic("orders").Open[0])
				f.MergeSegments(low, high)
			}
			f.Must(f.Topics.Truncate(f.t.Context(), "orders", latest()))
			for range 3 {
				f.collect()
				f.Must(f.Catalog.Archive(f.t.Context(), f.Topic("orders")))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachDistributed(t, func(_ *testing.T, f *distributedFixture) {
				remove(f)
				f.collect()
				f.wantEmptyShards()
				f.Audit()
			})
		})
	}
}

func TestDistributedCursorIsRemovedAfterCrash(t *testing.T) {
	for nth := 1; nth <= 2; nth++ {
		faketime.Test(t, func(t *testing.T) {
			f := newDistributedFixture(t, topics.SubscriptionConfig{})
			f.Must(f.Topics.DeleteSubscription(t.Context(), "orders", "billing"))
			f.Advance(30 * time.Hour)
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete *", Key: "c/", Nth: nth, Fault: fault.CrashBefore})
			if _, err := f.NewProcess(testsys.WithFaults(plan)).Compact.Run(t.Context()); !plan.Crashed() {
				t.Fatalf("the compactor did not reach transaction %d: %v", nth, err)
			}
			f.collect()
			f.wantEmptyShards()
		})
	}
}

func TestDistributedCursorIsRepaired(t *testing.T) {
	for name, c := range map[string]struct {
		key       func(f *distributedFixture) meta.Key
		delivered int
	}{
		"first record": {func(f *distributedFixture) meta.Key { return f.firstRecord().Key() }, distributedTotal},
		"leaf":         {func(f *distributedFixture) meta.Key { return f.shardedKeys()[1] }, distributedTotal},
		"index entry":  {func(f *distributedFixture) meta.Key { return f.keys(meta.KindLeafDue)[1] }, distributedTotal - 1},
	} {
		t.Run(name, func(t *testing.T) {
			eachDistributed(t, func(t *testing.T, f *distributedFixture) {
				key := c.key(f)
				f.damage(key)
				if record.KindAt(key) == meta.KindCursor {
					f.wantNamedInStatus(key)
				}
				if got := f.repair(key); !got.Repaired || got.Segment != f.seg.ID || got.Subscription != "billing" {
					t.Errorf("got the finding %+v, want a repair of billing in segment %s", got, f.seg.ID)
				}
				f.wantDrained("orders", "billing", c.delivered)
				f.wantEmptyShards()
			})
		})
	}
}

func TestDistributedLeavesWithoutSubscriptionAreRepaired(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newDistributedFixture(t, topics.SubscriptionConfig{})
		f.Must(f.Records.Apply(t.Context(), meta.Delete{Key: f.sub.Key()}))
		f.Must(f.Check(t.Context(), f.Records, nil, fsck.Options{Repair: true}, new(findingList)))
		f.wantEmptyShards()
	})
}
