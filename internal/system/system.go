// Package system wires the engine's services together on a metadata store and an object store. The wiring is the same
// for embedded storage (pkg/local), AWS (functions) and the simulator. The settings that differ between deployments are in
// profile.go, and the side effects of a commit are registered in listeners.go.
//
// Nothing here depends on which store drivers are used. Two systems on the same stores share nothing else: each has its
// own clock, ID source and caches.
//
// The package does not open stores, listen or run background tasks.
package system

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/inuse"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/presence"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/completion"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/features/schedule"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/damage"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are the dependencies and settings of a system. Meta and Blob are required. Presigner is required for uploads and
// for delivery by reference.
type Deps struct {
	Meta      meta.Store
	Blob      blob.Store
	Presigner blob.Presigner
	// Gate guards the deletions from Blob. It is required if that is a bucket, which a copy of Meta may share, and nil otherwise.
	Gate *bucketowner.Gate
	// Hold says whether the store is a copy that holds back its deliveries. It defaults to that of Gate, if there is one.
	Hold *copyhold.Hold
	// PromotionHeld is delay.Deps.Held.
	PromotionHeld func(*catalog.Map) bool
	// Primary identifies the database server that the stores are bound to and the incarnation of their data, or is zero. A
	// system lasts no longer than its primary: see package primary.
	Primary primary.ID
	// IntactPrimaries has the earlier primaries of which the stores are known to have every write. It may be nil.
	IntactPrimaries primary.Set
	// Locker locks the records of Meta, or is nil if the store has no locks.
	Locker consume.Locker
	// RecordCache is the cache of Meta, or nil if the store has none.
	RecordCache consume.RecordCache
	// Partitions is passed on to compact.Deps.
	Partitions meta.PartitionReader
	// Reverts is passed on to consume.Deps. A server gives the same queue to each of its systems, and runs it.
	Reverts *consume.RevertQueue
	// Disk is the volume of a data folder, or nil on other storage.
	Disk *diskspace.Volume
	// Profile adapts the services to the kind of deployment.
	Profile Profile
	// IDs defaults to random IDs, and Clock to time.Now.
	IDs   *queue.IDs
	Clock queue.Clock
	// After is passed on to topics.Deps. Tests set it if their Clock does not follow real time.
	After func(time.Duration) <-chan time.Time
	// Logger receives the errors that are returned to no caller. It may be nil.
	Logger *slog.Logger
	// DeadLettered and Dropped, if not nil, count the messages that are dead-lettered, and that retention or a trigger drops.
	DeadLettered func(messages int)
	Dropped      func(by map[record.DropReason]record.Dropped, unread uint64)
	// Produced and Finished, if not nil, count the messages that are produced, and acknowledged or dead-lettered.
	Produced func(topic queue.TopicID, messages int)
	Finished func(sub *record.Subscription, acknowledged, dead int)
	// Acknowledged is passed on to produce.Deps and named.Deps.
	Acknowledged func(topic string, runs []produce.Run)
	// Deduplicated, unless nil, counts the forwarded messages that their destination has suppressed as duplicates.
	Deduplicated func(sub *record.Subscription, messages int)
	// CacheBytes is passed on to segment.Deps, and MaxInlineBytes to consume.Deps.
	CacheBytes     int64
	MaxInlineBytes int64
	// HiddenScopes is passed on to logview.Deps.
	HiddenScopes bool
	// MaxCursorBytes and MinCompetitors are passed on to consume.Deps.
	MaxCursorBytes int
	MinCompetitors *int
	// Targets, Retention, KeepSealed and Wake are passed on to catalog.Deps and topics.Deps.
	Targets    catalog.Targets
	Retention  topics.Retention
	KeepSealed int
	Wake       func()
	// MaxBacklogBytes is the backlog limit of new topics; 0 means none.
	MaxBacklogBytes int64
	// Relay, if not nil, carries hints to the other processes. System.StartRelay starts it.
	Relay notify.Relay
	// OnlyProcess means that nothing else writes to the stores, so long polls and the topic cache can rely on this system's signals.
	OnlyProcess bool
	// Repeatable makes the same sequential requests give the same order of messages, for test mode. It needs OnlyProcess.
	Repeatable bool
	// Router, if not nil, passes the work of a segment to the server that owns it. System.ServeCall is the other end.
	Router ownership.Router
	// OnRollCall, if not nil, is called when the Relay delivers notify.KindRollCall. It must not block.
	OnRollCall func()
	// Handovers, if not nil, is signaled when the Relay delivers notify.KindHandover, or may have lost it. It needs a buffer.
	Handovers chan<- struct{}
	// Background is passed on to segment.Deps, presence.Deps and, with Profile.ProcessPerRequest, delay.Deps.
	Background func(work func())
	// WakeRedrive, if not nil, is called instead of Wake when a redrive starts.
	WakeRedrive func()
	// PayloadsSweptUntil is passed on as record.PayloadExpiry.SweptUntil. Profile.PayloadTTL overrides it.
	PayloadsSweptUntil queue.Millis
	// Timers, if not nil, records when delayed messages become due. A server needs them.
	Timers *activity.Timers
	// DefaultMaxLatency is passed on to diagnose.Service.
	DefaultMaxLatency time.Duration
	// Triggers are the hooks through which triggers reach their targets.
	Triggers trigger.Hooks
	// Compact tunes the compactor, and Files creates its writers of Parquet files.
	Compact compact.Tuning
	Files   func(io.Writer) compact.FileWriter

	// damage, presence and refusals are set for the overview's system, which shares them with the rest of its process.
	damage   *damage.Tracker
	presence *presence.Tracker
	refusals *result.Refusals
}

// System holds the services of one process.
type System struct {
	// Audit records what a request changes.
	Audit *audit.Store
	// Gate is Deps.Gate.
	Gate *bucketowner.Gate
	// Hold is Deps.Hold.
	Hold *copyhold.Hold

	// Catalog resolves topic names for all other services, and Topics manages topics and subscriptions.
	Catalog   *catalog.Service
	Topics    *topics.Service
	Produce   *produce.Service
	Consume   *consume.Service
	LogRead   *logread.Service
	Lookup    *lookup.Service
	JobQueues *jobqueue.Service
	Backlog   *backlog.Service
	Quota     *quota.Service
	Delay     *delay.Service
	Named     *named.Service
	Redrive   *redrive.Service
	Results   *result.Service
	Compact   *compact.Service
	Scale     *scale.Service
	Readers   *readers.Service
	Schedules *schedule.Service
	// Completion reports the totals of subscriptions, and announces their end.
	Completion *completion.Service
	// Activity is the index of the topics that need attention, and Maintenance visits them for the leader.
	Activity    *activity.Index
	Maintenance *maintenance.Service
	// Triggers delivers messages to functions, webhooks and commands.
	Triggers *trigger.Service
	// Overview caches the status of all subscriptions.
	Overview *overview.Cache
	// Diagnose explains why a subscription does not deliver its messages.
	Diagnose *diagnose.Service
	Damage   *damage.Tracker
	// Presence tracks the consumers of each subscription.
	Presence *presence.Tracker
	// InUse tracks what still needs dropped bodies. It is nil without Deps.Disk.
	InUse *inuse.Tracker
	// Hub wakes the system's long polls. Closing it ends them.
	Hub *notify.Hub

	ids    *queue.IDs
	clock  queue.Clock
	logger *slog.Logger
	stores fsck.Deps

	onRollCall func()
	handovers  chan<- struct{}
}

// New assembles a system.
func New(d Deps) *System {
	if d.IDs == nil {
		d.IDs = queue.NewIDs(nil)
	}
	if d.Clock == nil {
		d.Clock = time.Now
	}
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	if d.Hold == nil && d.Gate != nil {
		d.Hold = copyhold.New(d.Gate.CheckHold, d.Clock)
	}
	unguarded := d.Blob
	d.Blob = d.Gate.Guard(d.Blob)
	if d.damage == nil {
		d.damage = damage.NewTracker(d.Meta, d.Clock, d.Logger)
	}
	if d.refusals == nil {
		d.refusals = result.NewRefusals(d.Clock)
	}
	if d.presence == nil {
		d.presence = presence.New(presence.Deps{
			Meta: d.Meta, IDs: d.IDs, Clock: d.Clock, Logger: d.Logger, Background: d.Background, PaidCalls: d.Profile.SaveMonitorCalls,
		})
	}
	s := &System{
		Gate: d.Gate, Hold: d.Hold, Hub: notify.NewHub(), Damage: d.damage, Presence: d.presence, ids: d.IDs, clock: d.Clock, logger: d.Logger,
	}
	index := activity.Deps{IDs: d.IDs, Clock: d.Clock, NameOf: func(id queue.TopicID) string { return s.Catalog.NameOf(id) }}
	if d.Profile.ActivityIndex {
		index.Meta = d.Meta
	}
	s.Activity = activity.New(index)
	s.Overview = newOverview(&d, s.Activity)
	waker := trigger.NewWaker(d.Triggers.Wake, d.Clock)
	histories := history.New(d.Meta, d.Primary, d.IntactPrimaries)
	d.Meta = histories.RecordPrimary()
	s.Audit = audit.NewStore(meta.Observe(d.Meta, s.listeners(&d, waker)...))
	groups := cursorgroup.New(s.Audit, d.IDs)
	d.Meta = groups
	payloads := record.PayloadExpiry{Disabled: !d.Profile.PayloadTTL, SweptUntil: d.PayloadsSweptUntil}
	s.Hub.SetReliable(d.OnlyProcess)
	var delivered func() <-chan struct{}
	if d.Relay != nil {
		s.Hub.Relay, delivered = d.Relay, d.Relay.Delivered
		s.onRollCall, s.handovers = d.OnRollCall, d.Handovers
	}
	s.Catalog = catalog.New(catalog.Deps{
		Meta: d.Meta, IDs: d.IDs, Clock: d.Clock, Targets: d.Targets, KeepSealed: d.KeepSealed, Wake: d.Wake,
		Loaded: waker.OnLoaded, AlwaysInvalidated: d.OnlyProcess,
	})
	s.Topics = topics.New(topics.Deps{
		Catalog: s.Catalog, Meta: d.Meta, IDs: d.IDs, Clock: d.Clock, Retention: d.Retention, Wake: d.Wake,
		WaitForCaches: d.Profile.Shared, Changed: waker.OnChanged, Payloads: payloads,
		Delivered: delivered, After: d.After, MaxBacklogBytes: d.MaxBacklogBytes,
	})
	if d.Disk != nil {
		s.InUse = inuse.New(d.Meta, d.Blob, d.IDs, d.Clock)
	}
	log := segment.New(segment.Deps{
		Meta: d.Meta, Blob: d.Blob, IDs: d.IDs, Clock: d.Clock, CacheBytes: d.CacheBytes, Background: d.Background, Disk: d.Disk,
		Producers: d.Profile.HeadProducers, TopicOf: s.Catalog.TopicOf, TuneForDynamoDB: d.Profile.TuneForDynamoDB, InUse: s.InUse,
		Unmerged: func(id queue.SegmentID) bool { return d.Profile.SaveCompactorCalls && s.Catalog.ShortLived(id) },
	})
	s.Scale = scale.New(scale.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Lease: lease.New(d.Meta, d.IDs, d.Clock), IDs: d.IDs, Clock: d.Clock, Logger: d.Logger,
		Log: log,
	})
	delayDeps := delay.Deps{
		Meta: d.Meta, Blob: d.Blob, Log: log, Catalog: s.Catalog, Topics: s.Topics, IDs: d.IDs, Clock: d.Clock, Held: d.PromotionHeld, Repeatable: d.Repeatable,
	}
	if d.Profile.ProcessPerRequest {
		delayDeps.LeaseBacklog, delayDeps.Background = true, d.Background
	}
	s.Delay = delay.New(delayDeps)
	s.Consume = consume.New(consume.Deps{
		Meta: d.Meta, Presigner: d.Presigner, Log: log, Catalog: s.Catalog, Repairer: s.Topics, Delay: s.Delay, Hub: s.Hub, Finished: d.Finished, Payloads: payloads,
		IDs: d.IDs, Clock: d.Clock, Logger: d.Logger, DeadLettered: d.DeadLettered,
		MaxInlineBytes: d.MaxInlineBytes, HiddenScopes: d.HiddenScopes, MaxCursorBytes: d.MaxCursorBytes, CommitInterval: d.Profile.commitInterval,
		Dropped: d.Dropped, Locker: d.Locker, RecordCache: d.RecordCache, SaveRoundTrips: d.Profile.SaveRoundTrips,
		TuneForDynamoDB: d.Profile.TuneForDynamoDB, SeparateTokenWrites: d.Profile.ProcessPerRequest, MinCompetitors: d.MinCompetitors,
		PaidRequests: d.Profile.ProcessPerRequest,
		Handoff:      d.Profile.Handoff, Router: d.Router, Presence: s.Presence, Reverts: d.Reverts, Repeatable: d.Repeatable,
		Ended: func(ctx context.Context, m *catalog.Map, sub *record.Subscription) { s.Completion.OnEnd(ctx, m, sub) },
		CheckResultTopic: func(ctx context.Context, m *catalog.Map, sub *record.Subscription) error {
			return s.Results.Check(ctx, m, sub)
		},
		ShedsTransactions:  func(m *catalog.Map) bool { return s.Produce.ShedsTransactions(m) },
		ObserveTransaction: func(m *catalog.Map, err error) bool { return s.Produce.ObserveTransaction(m, err) },
		JobsEnded: func(ctx context.Context, m *catalog.Map, sub *record.Subscription, retried bool) {
			s.Triggers.OnSettled(ctx, m, sub, retried)
		},
		Starts: consume.StartWatcher{
			OnStarted: func(ctx context.Context, sub *record.Subscription, handedOver queue.Millis) {
				s.Triggers.OnStarted(ctx, sub, handedOver)
			},
			JudgeUnstarted: func(ctx context.Context, sub *record.Subscription, claims []record.Claim, now queue.Millis) ([]*record.Retry, error) {
				return s.Triggers.JudgeUnstarted(ctx, sub, claims, now)
			},
		},
	})
	views, cursors, mover := s.Consume.Views, s.Consume.Cursors, s.Consume.Mover
	s.LogRead = logread.New(logread.Deps{
		Log: log, Catalog: s.Catalog, Views: views, Cursors: cursors, History: histories, Hub: s.Hub, Clock: d.Clock, Logger: d.Logger,
	})
	s.Backlog = backlog.New(backlog.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, Views: views, Cursors: cursors, Mover: mover, Clock: d.Clock,
		Disk: d.Disk, Finished: s.Consume.Finished, RecordActivity: s.Activity.Touch, FindFloods: s.Consume.FindFloods,
		RecentCursor: s.Consume.RecentCursor,
		PendingChanged: func(m *catalog.Map, sub *record.Subscription) {
			waker.OnChanged(m, sub)
			s.Overview.TopicChanged(m.ID())
			s.Overview.TopicChanged(sub.DeadLetterID) // the subscription's row shows that topic's count
		},
	})
	s.Lookup = lookup.New(lookup.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Views: views, LogRead: s.LogRead, Backlog: s.Backlog, Delay: s.Delay, Hub: s.Hub, IDs: d.IDs, Clock: d.Clock,
		PaidWaits: d.Profile.ProcessPerRequest,
	})
	rerouter := reroute.New(reroute.Deps{
		Meta: d.Meta, Log: log, Views: views, Cursors: cursors, Mover: mover, Clock: d.Clock,
		Finished: s.Consume.Finished,
	})
	s.Readers = readers.New(readers.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, History: histories, Hub: s.Hub, IDs: d.IDs, Clock: d.Clock, LeaseMembership: d.Profile.ProcessPerRequest,
	})
	s.Quota = quota.New(quota.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Views: views, Cursors: cursors, IDs: d.IDs, Clock: d.Clock,
		ReaderGroupPositions: s.Readers.Positions, Share: d.Profile.ProcessPerRequest,
	})
	s.Produce = produce.New(produce.Deps{
		Meta: d.Meta, Blob: clientAborts{d.Blob, unguarded}, Presigner: d.Presigner, Log: log, Catalog: s.Catalog, Hub: s.Hub,
		IDs: d.IDs, Clock: d.Clock, Produced: d.Produced, Acknowledged: d.Acknowledged, Disk: d.Disk, Payloads: payloads, Logger: d.Logger,
		CommitInterval: d.Profile.commitInterval, NoGroupCommit: d.Profile.noGroupCommit, GroupPayload: d.Profile.GroupPayload,
		TuneForDynamoDB: d.Profile.TuneForDynamoDB, CacheWrites: d.Profile.CacheWrites, Router: d.Router, Quota: s.Quota,
		Repeatable: d.Repeatable, DelayedKey: s.Delay.WaitingKey,
	})
	if s.Consume.Handoff {
		s.Produce.Handoff, s.Produce.HandoffInTransaction = s.Consume.Handoffs.ApplyAppend, s.Consume.Handoffs.TransactAppends
	}
	s.Completion = completion.New(completion.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Consume: s.Consume, Backlog: s.Backlog, Produce: s.Produce, IDs: d.IDs, Clock: d.Clock, Logger: d.Logger,
	})
	s.JobQueues = jobqueue.New(jobqueue.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, Backlog: s.Backlog, Delay: s.Delay, Lookup: s.Lookup, Completion: s.Completion, IDs: d.IDs, Clock: d.Clock,
	})
	s.Results = result.New(result.Deps{
		Backlog: s.Backlog, Catalog: s.Catalog, Consume: s.Consume, Produce: s.Produce, Quota: s.Quota, Refusals: d.refusals,
		SplitBusyHeads: d.Profile.ProcessPerRequest,
	})
	s.Named = named.New(named.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Produce: s.Produce, Delay: s.Delay, IDs: d.IDs, Clock: d.Clock, Acknowledged: d.Acknowledged,
		LeaseBusyNames: d.Profile.ProcessPerRequest,
	})
	s.Schedules = schedule.New(schedule.Deps{Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, Produce: s.Produce, IDs: d.IDs, Clock: d.Clock})
	if d.WakeRedrive == nil {
		d.WakeRedrive = d.Wake
	}
	s.Redrive = redrive.New(redrive.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, LogRead: s.LogRead, Backlog: s.Backlog, Lookup: s.Lookup, Reroute: rerouter,
		IDs: d.IDs, Clock: d.Clock, Logger: d.Logger, Wake: d.WakeRedrive,
	})
	s.Compact = compact.New(compact.Deps{
		Meta: d.Meta, Blob: d.Blob, Gate: d.Gate, Lease: lease.New(d.Meta, d.IDs, d.Clock), IDs: d.IDs, Clock: d.Clock, Logger: d.Logger,
		Log:    segment.New(segment.Deps{Meta: d.Meta, Blob: d.Blob, IDs: d.IDs, Clock: d.Clock, CacheBytes: compactCacheBytes, TopicOf: s.Catalog.TopicOf}),
		OnDrop: d.Dropped, NewFileWriter: d.Files, Tuning: d.Compact, PaidCalls: d.Profile.SaveCompactorCalls, Payloads: payloads,
		Disk: d.Disk, InUse: s.InUse, RemovePurged: s.Delay.RemovePurged, Activity: s.Activity, Partitions: d.Partitions,
		LocalBodies: d.Profile.LocalBodies,
	})
	s.stores = fsck.Deps{
		Meta: groups.Store, Blob: d.Blob, IDs: d.IDs, Clock: d.Clock, Compactor: s.Compact, Payloads: payloads, OrphanDelay: s.Compact.OrphanDelay(),
		Catalog: s.Catalog, Topics: s.Topics, Gate: d.Gate,
	}
	s.Triggers = trigger.New(trigger.Deps{
		Meta: d.Meta, Catalog: s.Catalog, Topics: s.Topics, Consume: s.Consume, Waker: waker, IDs: d.IDs, Clock: d.Clock,
		Produce: s.Produce, Delay: s.Delay, Backlog: s.Backlog, Results: s.Results, CursorGroups: groups, Logger: d.Logger, Hooks: d.Triggers,
		Deduplicated: d.Deduplicated, Hold: d.Hold,
	})
	s.Diagnose = diagnose.New(diagnose.Deps{
		Meta: d.Meta, Damage: s.Damage, Catalog: s.Catalog, Topics: s.Topics, Backlog: s.Backlog, Triggers: s.Triggers, Presence: s.Presence,
		Rates: s.Consume.Rates, Quota: s.Quota, Readers: s.Readers, Results: s.Results, JobQueues: s.JobQueues,
	})
	s.Diagnose.DefaultMaxLatency = d.DefaultMaxLatency
	s.Maintenance = maintenance.New(maintenance.Deps{
		Meta: d.Meta, Activity: s.Activity, Catalog: s.Catalog, Topics: s.Topics, Delay: s.Delay, Triggers: s.Triggers, Monitor: s.Overview, Compact: s.Compact,
		Completion: s.Completion, IDs: d.IDs, Clock: d.Clock, Timers: d.Timers,
	})
	if !d.Profile.ProcessPerRequest {
		s.Maintenance.CatchUpTime = serverCatchUpTime
	}
	return s
}

// clientAborts lets a client abort its own unfinished upload without the deletion gate. No store refers to such parts.
type clientAborts struct {
	blob.Store
	unguarded blob.MultipartStore
}

// AbortMultipart implements blob.Store.
func (s clientAborts) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	return s.unguarded.AbortMultipart(ctx, up)
}

// serverCatchUpTime lets a new server run its maintenance and its compactor before it reports overdue work.
const serverCatchUpTime = 5 * time.Minute

// compactCacheBytes effectively disables the compactor's cache, because it reads each batch only once.
const compactCacheBytes = 1

// Check verifies the consistency of the stores (see package fsck). records must scan Deps.Meta. file, if not nil,
// returns the path of an object's file.
func (s *System) Check(
	ctx context.Context, records meta.Scanner, file func(key string) string, o fsck.Options, sink fsck.Sink,
) (*fsck.Summary, error) {
	d := s.stores
	d.Scanner, d.File = records, file
	if o.Repair {
		defer s.announce(notify.Hint{Kind: notify.KindGap}) // repairs of heads and cursors send no signals
	}
	return fsck.Check(ctx, d, o, sink)
}

// Shared returns the dependencies that the services share, for use by a transport. Writes to the store notify the
// system's listeners.
func (s *System) Shared() (meta.Store, *queue.IDs, queue.Clock, *slog.Logger) {
	return s.stores.Meta, s.ids, s.clock, s.logger
}
