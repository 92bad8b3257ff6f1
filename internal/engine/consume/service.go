package consume

import (
	"cmp"
	"context"
	"encoding/binary"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Topics finds topics by name; *topics.Service is one.
type Topics interface {
	// Open may answer from a cache.
	Open(ctx context.Context, name string) (*topics.Map, error)
	// Reload reads the store.
	Reload(ctx context.Context, name string) (*topics.Map, error)
	// Refresh reads the topic of a map again.
	Refresh(ctx context.Context, m *topics.Map) (*topics.Map, error)
	// DeadLetterTopic may answer from a cache.
	DeadLetterTopic(ctx context.Context, source *topics.Map, sub *record.Subscription) (*topics.Map, error)
	// RequestRebalance asks for more segments if the load allows it; pressed says that a store refuses updates.
	RequestRebalance(ctx context.Context, m *topics.Map, pressed bool)
	// Retained is what the topic's retention has dropped.
	Retained(ctx context.Context, m *topics.Map) (*record.Retained, error)
	// SkipAll moves a subscription to the end.
	SkipAll(ctx context.Context, m *topics.Map, subscription string) error
}

// Promoter moves delayed messages that are due into their segments.
type Promoter interface {
	// Promote says how many it moved and when the next one is due; next is 0 for none.
	Promote(ctx context.Context, m *topics.Map, now queue.Millis, want int) (promoted int, next queue.Millis, err error)
}

// Deps are what a Service stands on. Those before Logger are required.
type Deps struct {
	Meta      meta.Store
	Presigner blob.Presigner
	Log       *segment.Log
	Topics    Topics
	Delay     Promoter
	Hub       *notify.Hub
	IDs       *queue.IDs
	Clock     queue.Clock

	// Logger hears of unreadable payloads and of dead letters that cannot move; nil drops it.
	Logger *slog.Logger
	// DeadLettered hears how many messages were moved to a dead-letter topic; it may be nil.
	DeadLettered func(messages int)
	// Dropped is as in compact.Deps. It receives the number of aged-out messages that a claim has passed over; it may be nil.
	Dropped func(by map[record.DropReason]record.Dropped, unread uint64)
	// Finished hears how many messages a subscription has acknowledged or moved there, of each at most once; it may be nil.
	Finished func(sub *record.Subscription, acknowledged, dead int)
	// MaxInlineBytes bounds the bodies of one inline answer where the way to the caller is narrow
	// (Lambda: 6 MB); a larger body goes by reference. 0 means queue.MaxClaimBytes.
	MaxInlineBytes int64
	// MaxCursorBytes is about the size from which a record of a cursor is split; 0 means DynamoDB's write unit.
	MaxCursorBytes int
	// Payloads says whether the store deletes payload records by itself.
	Payloads record.PayloadExpiry
}

const (
	// A long poll that hears no signal finds what other processes did by looking. The pauses between its looks
	// double from pollFirst to pollShare for each open segment, as each is read, and to pollMax at most. On Lambda
	// the reads of a consumer that waits so stay well below the price of the time that it waits (docs/internals/performance.md).
	pollFirst = 100 * time.Millisecond
	pollShare = 500 * time.Millisecond
	pollMax   = 5 * time.Second

	// headMaxAge bounds how long rolled messages are claimed without reading their segment's head, and with it how long a
	// truncation by another process stays unseen.
	headMaxAge = 2 * time.Second
	// maxTries bounds how often one update of a cursor is tried again.
	maxTries = 10
	// workers bounds the store calls that one call makes at the same time.
	workers = 8
	// cleanupTimeout bounds the work that is done after the caller has gone away.
	cleanupTimeout = 5 * time.Second
	// answerTime is what a long poll leaves of its caller's time for the last look and the answer.
	answerTime = 500 * time.Millisecond
)

// Service hands messages out. Safe for concurrent use. It keeps nothing but what the store confirms:
// lower bounds of what only grows, and the locks of the cursors that it works on at the moment.
type Service struct {
	Deps

	cursors *keylock.Group[cursorID, *turn]
	acks    *keylock.Group[heldClaim, *acking]
	watch   *watch
	known   *knowledge
	keys    *keyring
	// ForDispatcher sets these. reading has the batches that are being read.
	reading *keylock.Mutex[record.RefID]
	apart   bool
}

// New makes a Service.
func New(d Deps) *Service {
	d.MaxInlineBytes = cmp.Or(d.MaxInlineBytes, queue.MaxClaimBytes)
	d.MaxCursorBytes = cmp.Or(d.MaxCursorBytes, 1000)
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	if d.Finished == nil {
		d.Finished = func(*record.Subscription, int, int) {}
	}
	return &Service{
		Deps: d, cursors: keylock.NewGroup[cursorID, *turn](maxTogether), acks: keylock.NewGroup[heldClaim, *acking](maxAcksTogether),
		watch: newWatch(), known: newKnowledge(), keys: newKeyring(),
	}
}

// subscription finds a topic and its subscription. One that the cached map does not know may be new,
// so the map is read again before it is said to be absent.
func (s *Service) subscription(ctx context.Context, topic, name string) (*topics.Map, *record.Subscription, error) {
	for _, open := range []func(context.Context, string) (*topics.Map, error){s.Topics.Open, s.Topics.Reload} {
		m, err := open(ctx, topic)
		if err != nil {
			return nil, nil, err
		}
		if sub := m.Subscriptions[name]; sub != nil {
			return m, sub, nil
		}
		if err := queue.ValidateSubscriptionName("subscription", name); err != nil {
			return nil, nil, err
		}
	}
	return nil, nil, noSubscription(name)
}

func noSubscription(name string) error {
	return &queue.Error{
		Op: "open subscription", Subject: name, Kind: queue.KindNotFound, Code: queue.CodeSubscriptionNotFound,
		Message: "the topic has no subscription of that name",
	}
}

// segment finds a segment of a topic, in the store if the map does not have it; nil if the topic has none of that id.
func (s *Service) segment(ctx context.Context, m *topics.Map, id queue.SegmentID) (*record.Segment, error) {
	if seg, err := m.Find(ctx, id); seg != nil || err != nil {
		return seg, err
	}
	m, err := s.Topics.Refresh(ctx, m)
	if err != nil {
		return nil, err
	}
	return m.Find(ctx, id)
}

// cursor reads a record of a cursor; nil if there is none.
func (s *Service) cursor(ctx context.Context, key meta.Key) (*record.Cursor, error) {
	cur, _, err := meta.Fetch[*record.Cursor](ctx, s.Meta, key)
	if queue.Is(err, queue.KindNotFound) {
		return nil, nil
	}
	return cur, err
}

// newCursor is the cursor of a subscription that has taken nothing from a segment yet.
func newCursor(sub *record.Subscription, seg *record.Segment, head *record.Head) *record.Cursor {
	from := sub.StartOffset(seg, head)
	return &record.Cursor{Subscription: sub.ID, Segment: seg.ID, Committed: from, Next: from}
}

// random is a number in [0, n).
func (s *Service) random(n int) int {
	if n <= 1 {
		return 0
	}
	nonce := s.IDs.Nonce()
	return int(binary.BigEndian.Uint64(nonce[:8]) % uint64(n))
}

func canceled(ctx context.Context, op string) error {
	return &queue.Error{Op: op, Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}

// pause waits before a store is asked again; it reports false if ctx ended first.
func pause(ctx context.Context, try int) bool {
	return queue.Backoff{First: 5 * time.Millisecond, Last: 100 * time.Millisecond}.Wait(ctx, try, nil) == nil
}

// cursorIn is the cursor that a refused op found; nil if there was none.
func cursorIn(r *meta.ConditionFailed) *record.Cursor {
	if r.Current == nil {
		return nil
	}
	cur, _ := r.Current.Record.(*record.Cursor)
	return cur
}
