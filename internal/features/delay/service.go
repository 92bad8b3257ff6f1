package delay

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// probeSize is how many entries a promotion reads first. Usually none is due, and reading more would be wasted.
	probeSize = 4
	// scanSize is how many entries it reads next if those were all due. Together they fit into one transaction.
	scanSize = 90
	// maxScans bounds the scans of one promotion, so that a claim does not wait while thousands of expired entries are
	// removed.
	maxScans = 64
	// maxAttempts bounds the retries of one step. Each has a cause of its own, such as a full tail, a changed map or a
	// lost race. More of them in a row mean too much contention.
	maxAttempts = 16
	// promoteTimeout bounds a promotion. Several callers share it, so no caller's context can end it.
	promoteTimeout = queue.CommitTimeout
	// heldRetryDelay is when a promotion is repeated that Deps.Held has prevented.
	heldRetryDelay = 250 * time.Millisecond
	// maxTopicTime is how long the leader works on one topic while others may be waiting.
	maxTopicTime = 5 * time.Second
)

// Deps are the dependencies of a Service. Those before LeaseBacklog are required.
type Deps struct {
	Meta    meta.Store
	Blob    blob.Store
	Log     *segment.Log
	Catalog *catalog.Service
	Topics  *topics.Service
	IDs     *queue.IDs
	Clock   queue.Clock
	// LeaseBacklog lets only one process at a time promote a topic's backlog (lease.go).
	LeaseBacklog bool
	// Repeatable promotes edited messages with equal times in the order of the edits, as produce.Deps.Repeatable does for sends.
	Repeatable bool
	// Background runs work after the response, in a process that cannot run PromoteRemaining.
	Background func(work func())
	// Held, unless nil, reports whether a topic's due messages must wait, because cancellations may be on their way.
	Held func(*catalog.Map) bool
}

// Service manages the delayed indexes of all topics. It is safe for concurrent use. All durable state is in the store.
type Service struct {
	Deps
	// flights coalesces the callers that wait for a topic's next promotion. topicLocks lets one promotion run at a
	// time.
	flights    singleflight.Group
	topicLocks *keylock.Mutex[string]
	// remaining passes the topics in which Promote has left due messages to PromoteRemaining, if that is running.
	remaining chan *catalog.Map
	// draining has the IDs of the topics that are being promoted in the background.
	draining sync.Map
	// contendedUntil says until when every promotion of a topic needs the lease.
	contendedUntil lru.Cache[queue.TopicID, queue.Millis]

	mu sync.Mutex // guards wanted
	// wanted holds, by topic, the total quota that the callers of the next promotion have requested.
	wanted map[string]quota
}

// New returns a Service.
func New(d Deps) *Service {
	return &Service{
		Deps: d, topicLocks: keylock.New[string](), remaining: make(chan *catalog.Map), wanted: make(map[string]quota),
		contendedUntil: lru.New[queue.TopicID, queue.Millis](lru.FleetSize),
	}
}

// Maintain does the leader's work on a topic. It promotes what is due, removes tombstones that are no longer needed, and
// continues an unfinished seal or fence. next is when to call it again, or 0 if no message is waiting. It is not in the
// future if more is due. A topic that was never delayed and has no pending step costs no store call.
func (s *Service) Maintain(ctx context.Context, m *catalog.Map) (promoted int, next queue.Millis, err error) {
	if m.Topic.EverDelayed() && !m.Topic.Closed() {
		now := s.Clock.Millis()
		promoted, next, err = s.drain(ctx, m, quota{})
		err = errors.Join(err, s.pruneTombstones(ctx, m.ID(), now))
	}
	resumeAt, resumeErr := s.takeOver(ctx, m)
	if err = errors.Join(err, resumeErr); err != nil && onlyTopicDeleted(err) {
		return promoted, 0, nil
	}
	return promoted, queue.Earlier(next, resumeAt), err
}

// onlyTopicDeleted reports whether err says nothing but that the topic was deleted after it was read.
func onlyTopicDeleted(err error) bool {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return !slices.ContainsFunc(joined.Unwrap(), func(part error) bool { return !onlyTopicDeleted(part) })
	}
	return queue.CodeOf(err) == queue.CodeTopicNotFound
}

// PromoteRemaining runs until ctx ends, and promotes the due messages that calls of Promote in this process have left.
// After a failure, the rest waits for the next call of Promote.
func (s *Service) PromoteRemaining(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	for {
		select {
		case <-ctx.Done():
			return
		case m := <-s.remaining:
			s.startWorker(m, workers.Go, func() {
				for more := true; more && ctx.Err() == nil; {
					_, next, err := s.drain(ctx, s.latestMap(ctx, m), quota{skipProbe: true})
					more = err == nil && isDue(next, s.Clock.Millis())
				}
			})
		}
	}
}

// continueInBackground passes on the due messages that Promote has left, so that the next claims need not wait for them.
func (s *Service) continueInBackground(ctx context.Context, m *catalog.Map) {
	if s.Background != nil {
		ctx := context.WithoutCancel(ctx)
		// A function has little time after its response. The next claim continues, and reports an error that persists.
		s.startWorker(m, s.Background, func() { _, _, _ = s.drain(ctx, s.latestMap(ctx, m), quota{skipProbe: true}) })
		return
	}
	select {
	case s.remaining <- m:
	default: // PromoteRemaining is not running, or is busy
	}
}

// startWorker passes work to start, unless the topic already has a background worker.
func (s *Service) startWorker(m *catalog.Map, start func(func()), work func()) {
	if _, running := s.draining.LoadOrStore(m.ID(), true); !running {
		start(func() {
			defer s.draining.Delete(m.ID())
			work()
		})
	}
}

// drain promotes what is due now in small steps, so that claims can run in between. After maxTopicTime it leaves the
// rest to its next call, so that other topics are not starved. If another process holds the lease, next is when that has expired.
func (s *Service) drain(ctx context.Context, m *catalog.Map, step quota) (promoted int, next queue.Millis, err error) {
	for now := s.Clock.Millis(); ; step.skipProbe = true {
		var n int
		n, next, err = s.promoteCoalesced(ctx, m, now, step)
		promoted += n
		if errors.Is(err, lease.ErrAdvisoryHeld) {
			return promoted, s.Clock.Millis().Add(leaseTTL), nil
		}
		if !isDue(next, now) || s.Clock.Millis() > now.Add(maxTopicTime) {
			return promoted, next, err
		}
		m = s.latestMap(ctx, m)
	}
}

// latestMap returns the topic's cached map, or m if there is none. Segments may have been split since m was read, or a
// purge begun.
func (s *Service) latestMap(ctx context.Context, m *catalog.Map) *catalog.Map {
	if fresh, err := s.Catalog.Open(ctx, m.Name); err == nil && fresh.ID() == m.ID() {
		return fresh
	}
	return m
}

// pruneTombstones removes the tombstones whose original visible time has passed. From then on, the id itself shows that
// its message is gone.
func (s *Service) pruneTombstones(ctx context.Context, topic queue.TopicID, now queue.Millis) error {
	q := meta.Range{PK: record.RedirectPK(topic), To: record.DelayedSK(now+1, ""), Limit: scanSize, IncludeDamaged: true}
	for more := true; more; {
		page, err := s.Meta.Query(ctx, q)
		if err != nil {
			return err
		}
		var deletes []meta.Op // promotions write tombstones in batches, so single deletions could not keep up
		for _, item := range page.Items {
			q.From = meta.After(item.Record.Key().SK)
			if f, ok := item.Record.(*record.Redirect); ok && f.Entry == "" {
				deletes = append(deletes, meta.Delete{Key: f.Key(), If: meta.At(item.Version), Kind: f.Kind()})
			}
		}
		if len(deletes) > 0 {
			err = meta.Commit(ctx, s.Meta, deletes...)
		}
		// Neither a failed condition nor an unknown outcome needs a recovery: the next call finds what is left.
		if _, changed := meta.AsConditionFailed(err); err != nil && !changed {
			return err
		}
		more = page.More && len(page.Items) > 0
	}
	return nil
}

func errContention(op, subject string, cause error) error {
	return &queue.Error{
		Op: op, Subject: subject, Kind: queue.KindConflict, Err: cause,
		Message: "it is being changed by other requests; try again",
	}
}

// newRetry returns the retry loop for a transaction that moves delayed messages.
func (s *Service) newRetry() backoff.Retry {
	return backoff.Retry{Limit: 1 + maxAttempts, Delay: backoff.Contention, Jitter: s.IDs.Jitter}
}

func errWaitCanceled(ctx context.Context) error {
	return &queue.Error{Op: "wait", Kind: queue.KindCanceled, Err: context.Cause(ctx)}
}
