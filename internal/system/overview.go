package system

import (
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/store/meter"
)

// overviewCacheBytes bounds the cache of pages and batches that checks of subscriptions read.
const overviewCacheBytes = 8 << 20

// newOverview returns the cache of the overview. It reads through a second system on the same stores, which is assembled
// only if the cache is used. d.Meta must be the unobserved store.
func newOverview(d *Deps, index *activity.Index) *overview.Cache {
	reader := Deps{
		Meta: d.Meta, Blob: d.Blob, IDs: d.IDs, Clock: d.Clock, Logger: d.Logger, CacheBytes: overviewCacheBytes, Targets: d.Targets,
		Profile: Profile{Shared: d.Profile.Shared, PayloadTTL: d.Profile.PayloadTTL}, PayloadsSweptUntil: d.PayloadsSweptUntil,
		DefaultMaxLatency: d.DefaultMaxLatency, damage: d.damage, presence: d.presence, refusals: d.refusals,
		Hold: d.Hold, Triggers: trigger.Hooks{ManagedScope: d.Triggers.ManagedScope, KeyScope: d.Triggers.KeyScope},
	}
	return overview.New(overview.Deps{Clock: d.Clock, PaidCalls: d.Profile.SaveMonitorCalls, Open: func() overview.Services {
		calls := meter.New()
		metered := reader
		metered.Meta, metered.Blob = calls.Meta(reader.Meta), calls.Blob(reader.Blob)
		s := New(metered)
		s.Backlog.Disk = d.Disk // reader.Disk would create a second inuse.Tracker
		return overview.Services{
			Activity: index, Catalog: s.Catalog, Topics: s.Topics, Delay: s.Delay, Diagnose: s.Diagnose, Schedules: s.Schedules,
			Calls: func() int64 { return calls.Snapshot().Calls() },
		}
	}})
}
