package consume

import (
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/core/presence"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Catalog is the part of *catalog.Service that a Service uses.
type Catalog interface {
	logview.Catalog
	move.Catalog
	// OpenID reads a topic by ID. name is any name that the topic has had.
	OpenID(ctx context.Context, name string, id queue.TopicID) (*catalog.Map, error)
	// RequestRebalance asks for more segments if the load justifies it. contended means that updates are conflicting.
	RequestRebalance(ctx context.Context, m *catalog.Map, contended bool)
	// ReportThrottling asks for a split if cause, which may be nil, says that a segment's own partition key is throttled.
	ReportThrottling(ctx context.Context, m *catalog.Map, cause error)
	// UpdateAdvisory changes the advisory section of a subscription.
	UpdateAdvisory(ctx context.Context, m *catalog.Map, sub *record.Subscription, change func(record.Advisory) (record.Advisory, error)) error
}

// Repairer repairs cursors, which is a seek, and finishes seeks. *topics.Service implements it.
type Repairer interface {
	// FinishSeek completes the pending seek of a subscription.
	FinishSeek(ctx context.Context, m *catalog.Map, sub *record.Subscription) (*record.Subscription, error)
	// RepairCursors moves a subscription back if it is beyond the end of the suspect segment.
	RepairCursors(ctx context.Context, m *catalog.Map, sub *record.Subscription, suspect *record.Segment) (record.RepairResult, error)
}

// Locker is a metadata store that can lock records.
type Locker = cursors.Locker

// Promoter moves delayed messages that are due into their segments.
type Promoter interface {
	// Promote returns how many messages it moved, and when the next one is due (0 if there is none).
	Promote(ctx context.Context, m *catalog.Map, now queue.Millis, want int) (promoted int, next queue.Millis, err error)
}

// Deps are the dependencies and settings of a Service. The fields before Logger are required.
type Deps struct {
	Meta      meta.Store
	Presigner blob.Presigner
	Log       *segment.Log
	Catalog   Catalog
	Repairer  Repairer
	Delay     Promoter
	Hub       *notify.Hub
	IDs       *queue.IDs
	Clock     queue.Clock

	// Logger receives failures that no caller sees, such as unreadable payloads and dead letters that cannot be moved.
	// Nil discards them.
	Logger *slog.Logger
	// Locker, unless nil, lets updates that conflict take turns.
	Locker Locker
	// RecordCache, unless nil, saves the reads of long polls, and of acks that describe their jobs, on a busy topic.
	RecordCache RecordCache
	// DeadLettered, unless nil, is called with the number of messages that were moved to a dead-letter topic.
	DeadLettered func(messages int)
	// Dropped, unless nil, is called with the number of messages that a claim skipped because they were older than the
	// retention age, or that a trigger dropped. It has the signature of compact.Deps.Dropped.
	Dropped func(by map[record.DropReason]record.Dropped, unread uint64)
	// Finished, unless nil, is called with the numbers of messages that a subscription has acknowledged and
	// dead-lettered. Each message is reported at most once.
	Finished func(sub *record.Subscription, acknowledged, dead int)
	// JobsEnded, unless nil, is called when a request has ended claims of a subscription with an asynchronous trigger, after all of
	// the request's writes. retried says that their messages will be delivered again.
	JobsEnded func(ctx context.Context, m *catalog.Map, sub *record.Subscription, retried bool)
	// Starts is required if any claim has a HandOver.
	Starts StartWatcher
	// Ended, unless nil, is called when a claim has reached the end of a sealed topic, and that has not been announced yet.
	Ended func(ctx context.Context, m *catalog.Map, sub *record.Subscription)
	// CheckResultTopic, unless nil, is result.Service.Check. It is called only for a subscription with a result topic.
	CheckResultTopic func(ctx context.Context, m *catalog.Map, sub *record.Subscription) error
	// ShedsTransactions and ObserveTransaction, unless nil, are those of produce.Service. They are called only for counted acks on DynamoDB.
	ShedsTransactions  func(m *catalog.Map) bool
	ObserveTransaction func(m *catalog.Map, err error) (overloaded bool)
	// MaxInlineBytes limits the bodies in one response, for transports with a size limit (6 MB on Lambda). A larger
	// body is delivered by reference. 0 means queue.MaxClaimBytes.
	MaxInlineBytes int64
	// HiddenScopes is passed on to logview.Deps.
	HiddenScopes bool
	// MaxCursorBytes is the approximate size above which a cursor record is split. 0 means one DynamoDB write unit,
	// or four with a CommitInterval, or repeatableCursorBytes.
	MaxCursorBytes int
	// MinCompetitors, unless nil, replaces minCompetitors, for simulations whose records are too small to hold that many claims.
	MinCompetitors *int
	// CommitInterval is the shortest time between two updates of a cursor while three or more claims and acks overlap
	// and its consumers keep up. 0 means that no request waits for others.
	CommitInterval time.Duration
	// Handoff says that the producers of this process append through Service.Handoffs.
	Handoff bool
	// SaveRoundTrips reads a cursor and its head in one store call.
	SaveRoundTrips bool
	// TuneForDynamoDB is the field of system.Profile, which lists its effects.
	TuneForDynamoDB bool
	// SeparateTokenWrites takes the tokens of rate limits after a claim's update, instead of in one transaction with it.
	SeparateTokenWrites bool
	// PaidRequests says that each request is billed, so that workers should not poll for cancels.
	PaidRequests bool
	// Repeatable makes competing messages take turns instead of choosing at random (claim_choice.go). It is fair only if one
	// process serves all claims.
	Repeatable bool
	// Router, unless nil, passes claims and acks to the server that owns their topic.
	Router ownership.Router
	// AdmitPeerWait, unless nil, reserves the memory of a long poll that another server has forwarded. Without any, the poll waits there.
	AdmitPeerWait func() (release func(), ok bool)
	// Reverts, unless nil, receives the reverts that a request could not finish. Its owner must run it. Without a queue,
	// those claims expire.
	Reverts *RevertQueue
	// Presence, unless nil, records the claim requests of consumers.
	Presence *presence.Tracker
	// Payloads says whether the store expires payload records by itself.
	Payloads record.PayloadExpiry
}

const (
	// defaultCursorBytes is about one DynamoDB write unit.
	defaultCursorBytes = 1000
	// cleanupTimeout limits the work that continues after the caller has canceled.
	cleanupTimeout = 5 * time.Second
	// coalescedTimeout limits an update for several requests, which none of their contexts can cancel.
	coalescedTimeout = 30 * time.Second
	// maxConflicts is how many updates of one claim may conflict before that counts as contention. Processes that claim
	// from the same segment conflict occasionally.
	maxConflicts = 2
)

// Service delivers messages to consumers. It is safe for concurrent use.
//
// All durable state is in the store. A Service only caches facts that stay true, such as lower bounds of values that
// never decrease, and coordinates the requests that are in progress.
type Service struct {
	*process

	// Catalog looks up the topics of this service's requests. Views and Mover use it too.
	Catalog Catalog
	Views   *logview.Reader
	Mover   *move.Mover

	// router is nil if the service does all work in this process.
	router    ownership.Router
	consumers presenceRecorder
	// separateClaims keeps coalesced requests from sharing a claim.
	separateClaims bool
	// forDispatcher is set in a TriggerService, whose dispatcher knows which claims it ends.
	forDispatcher bool
}

// presenceRecorder records the requests of consumers for a subscription's status.
type presenceRecorder interface {
	NoteRequest(sub queue.SubscriptionID, consumer string)
	NoteEmptyPoll(sub queue.SubscriptionID, consumer string)
}

// process is the state that a process's Service shares with its TriggerServices.
type process struct {
	Deps

	// New creates these lower layers, and Service.Views and Service.Mover. Packages logread, backlog and reroute use the same
	// ones, to share their caches.
	Cursors  *cursors.Store
	Rates    *ratelimit.Limiter
	Handoffs *Handoffs

	// claims coalesces concurrent claims of one cursor, and acks concurrent acks of one claim.
	claims keylock.Group[cursorID, *claimWaiter]
	acks   keylock.Group[claimLocation, *ackWaiter]
	pacer  *pacer // nil without a CommitInterval
	polls  *longPollCoordinator
	opens  atomic.Uint64 // see claimRequest.opened
	cache  *cursorCache
	// rateLocks lets one claim of a subscription at a time use its rate limit.
	rateLocks *keylock.Mutex[string]
	// peerWaits maps the tag of each long poll of another server to the channel that ends its wait.
	peerWaits sync.Map

	unstoredExpiry *expiryCounts
}

// New returns a Service.
func New(d Deps) *Service {
	d.MaxInlineBytes = cmp.Or(d.MaxInlineBytes, queue.MaxClaimBytes)
	largeRecords := d.MaxCursorBytes == 0 && !d.TuneForDynamoDB
	if d.Repeatable {
		d.MaxCursorBytes = cmp.Or(d.MaxCursorBytes, repeatableCursorBytes)
	}
	if d.CommitInterval > 0 {
		d.MaxCursorBytes = cmp.Or(d.MaxCursorBytes, pacedCursorBytes)
	}
	d.MaxCursorBytes = cmp.Or(d.MaxCursorBytes, defaultCursorBytes)
	d.MinCompetitors = cmp.Or(d.MinCompetitors, new(minCompetitors))
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	if d.Finished == nil {
		d.Finished = func(*record.Subscription, int, int) {}
	}
	views := logview.New(logview.Deps{
		Meta: d.Meta, Presigner: d.Presigner, Log: d.Log, Catalog: d.Catalog, Clock: d.Clock, Logger: d.Logger,
		MaxInlineBytes: d.MaxInlineBytes, HiddenScopes: d.HiddenScopes, Payloads: d.Payloads,
		RecentHead: func(seg queue.SegmentID) *record.Head {
			return recent[*record.Head](d.RecordCache, record.HeadKey(seg))
		},
	})
	store := cursors.New(cursors.Deps{
		Meta: d.Meta, Locker: d.Locker, Views: views, IDs: d.IDs, Clock: d.Clock, Logger: d.Logger, MaxCursorBytes: d.MaxCursorBytes,
		LargeRecords: largeRecords, TuneForDynamoDB: d.TuneForDynamoDB,
	})
	p := &process{
		Deps:      d,
		Cursors:   store,
		Rates:     ratelimit.New(d.Meta, d.IDs, d.Clock),
		Handoffs:  &Handoffs{store: d.Meta, byTopic: make(map[queue.TopicID][]*idlePoll)},
		claims:    keylock.NewGroup[cursorID](keylock.GroupOptions[*claimWaiter]{MaxBatch: maxCoalescedClaims}),
		acks:      keylock.NewGroup[claimLocation](keylock.GroupOptions[*ackWaiter]{MaxBatch: maxCoalescedAcks}),
		polls:     newLongPollCoordinator(d.Hub),
		cache:     newCursorCache(),
		rateLocks: keylock.New[string](),

		unstoredExpiry: newExpiryCounts(),
	}
	if d.CommitInterval > 0 {
		p.pacer = newPacer(p)
	}
	return &Service{process: p, Catalog: d.Catalog, Views: views, Mover: p.newMover(d.Catalog), router: d.Router, consumers: d.Presence}
}

func (p *process) newMover(t Catalog) *move.Mover {
	return move.New(move.Deps{
		Meta: p.Meta, Log: p.Log, Catalog: t, Cursors: p.Cursors, IDs: p.IDs, Clock: p.Clock,
		Finished: p.Finished, DeadLettered: p.DeadLettered, Payloads: p.Payloads,
	})
}

// random returns a number in [0, n). It draws from the source of IDs, which the simulator seeds.
func (s *Service) random(n int) int {
	if n <= 1 {
		return 0
	}
	nonce := s.IDs.Nonce()
	return int(binary.BigEndian.Uint64(nonce[:8]) % uint64(n))
}
