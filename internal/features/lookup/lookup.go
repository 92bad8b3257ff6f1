// Package lookup finds the result of a job by the ID that its send returned (docs/internals/results.md#lookups). It reads the
// record.JobIndex records that acks, dead letters and promotions write in their transactions.
//
// Invariants:
//   - A job whose result or dead letter is committed is never reported as finished while its record lasts.
//   - A subscription that does not send its results to the caller's topic looks like one that does not exist.
//   - The package changes no record.
//
// Pitfall: a reader can see a part of a transaction, such as the cursor after an ack without the index record. So the absence of
// a record counts only once a transaction of checks has confirmed it.
package lookup

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// pollWeight lets the interval of a wait grow as far as that of a long poll of so many segments.
	pollWeight = 2
	// statusInterval is how often the job's status is read while signals keep arriving.
	statusInterval = pollWeight * longpoll.PollIntervalPerSegment
	// The results of other jobs wake a wait too. It coalesces their signals for a time that doubles between these bounds.
	firstSignalPause = 2 * time.Millisecond
	maxSignalPause   = 250 * time.Millisecond
)

// Deps are the dependencies of a Service. All are required.
type Deps struct {
	Meta    meta.Store
	Catalog *catalog.Service
	Views   *logview.Reader
	LogRead *logread.Service
	Backlog *backlog.Service
	Delay   *delay.Service
	Hub     *notify.Hub
	IDs     *queue.IDs
	Clock   queue.Clock
}

// Service looks up the results of jobs. It is safe for concurrent use.
type Service struct{ Deps }

// New returns a Service.
func New(d Deps) *Service { return &Service{d} }

// Request names a job.
type Request struct {
	// ResultTopic is the topic that the caller may read. It needs no right on Topic, which has the job.
	ResultTopic, Topic, Subscription string
	// ID is a message ID or a delayed ID.
	ID string
	// Wait is how long to wait while the job is pending.
	Wait time.Duration
	// BodyBytes is as in logread.PeekRequest.
	BodyBytes *int
}

// Outcome is the state of a job.
type Outcome struct {
	// State and Detail are as in wire.JobResult.
	State, Detail string
	// Job is zero for a delayed job that has not been promoted.
	Job queue.MessageID
	// Result is set for wire.JobSucceeded.
	Result *logview.Delivery
}

// Get returns the state of a job, once it is no longer pending or the wait is over.
//
// Errors: Conflict with CodeResultLookupDisabled; NotFound for the result topic, and with CodeMessageNotFound for an offset that
// its segment has not reached; Invalid; Corrupt; Canceled; the stores'.
func (s *Service) Get(ctx context.Context, req Request) (Outcome, error) {
	q, err := s.newQuery(req)
	if err != nil {
		return Outcome{}, err
	}
	wait := longpoll.NewTimer(ctx, s.Clock, s.Hub, req.Wait)
	pause := firstSignalPause
	for {
		if q.results, err = s.Catalog.Open(ctx, req.ResultTopic); err != nil {
			return Outcome{}, err
		}
		wait.Subscribe(q.results)
		last := wait.Expired()
		out, err := q.poll(ctx, wait.Signaled && !last)
		if err != nil || out.State != wire.JobPending || last {
			wait.Unsubscribe()
			return out, err
		}
		if wait.Signaled {
			wait.Pause(ctx, pause)
			pause = min(2*pause, maxSignalPause)
		}
		wait.KeepPolling() // plain acks, purges and cancellations send no signal to the result topic
		wait.Sleep(ctx, 0, pollWeight)
		wait.Unsubscribe()
		if err := meta.Canceled(ctx, "look up result"); err != nil {
			return Outcome{}, err
		}
	}
}

func (s *Service) newQuery(req Request) (*query, error) {
	err := cmp.Or(
		queue.ValidateTopicName("topic", req.Topic), queue.ValidateSubscriptionName("subscription", req.Subscription),
		longpoll.ValidateWait(req.Wait),
	)
	if err != nil {
		return nil, err
	}
	q := &query{Service: s, req: req}
	if q.job, err = queue.ParseMessageID(req.ID); err == nil {
		return q, nil
	}
	if q.delayed, err = queue.ParseDelayedID(req.ID); err == nil {
		return q, nil
	}
	return nil, queue.Invalid("id", nil, "is neither a message id nor a delayed message id; use the id that the send returned")
}

// openSubscription reads the job's subscription, bypassing the cache, because a seek makes its finished jobs pending again.
func (q *query) openSubscription(ctx context.Context) (err error) {
	q.topic, q.sub, err = q.Views.ReloadSubscription(ctx, q.req.Topic, q.req.Subscription)
	if err != nil {
		return hideSubscription(err)
	}
	if q.sub.ResultLookup == 0 {
		return errDisabled()
	}
	bound, err := q.Catalog.OpenReference(ctx, q.topic, q.sub, record.RoleResult)
	if err != nil {
		return hideSubscription(err)
	}
	if bound.ID() == q.results.ID() {
		return nil
	}
	// One of the cached maps may be from before a rename, or before the topic was created again.
	if q.results, err = q.Catalog.Reload(ctx, q.req.ResultTopic); err != nil {
		return err
	}
	if bound, err = q.Catalog.ReloadReference(ctx, q.sub, record.RoleResult); err != nil {
		return hideSubscription(err)
	}
	if bound.ID() != q.results.ID() || !q.sub.ResultBinding.Scope.Connects(q.topic.Name, bound.Name) {
		return errDisabled()
	}
	return nil
}

// hideSubscription replaces an error that would describe a topic or subscription on which the caller may have no right.
func hideSubscription(err error) error {
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return errDisabled()
	}
	if queue.Retryable(err) { // its subject may be a key with the topic's ID
		return &queue.Error{Op: "look up result", Kind: queue.KindOf(err), Message: "the subscription could not be read; try again"}
	}
	return err
}

func errDisabled() error {
	return &queue.Error{
		Op: "look up result", Kind: queue.KindConflict, Code: queue.CodeResultLookupDisabled,
		Message: "the subscription does not exist, has no result_lookup, or does not send its results to this topic",
	}
}

// Listener returns the store listener that wakes the waits for dead-lettered jobs. The append of a result does that by itself.
func Listener(hub *notify.Hub) meta.Listener {
	return meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
		if !w.MayHaveCommitted() {
			return
		}
		for op := range w.Ops() {
			put, _ := op.(meta.Put)
			if index, ok := put.Record.(*record.JobIndex); ok && index.Outcome != record.JobsAppended && index.Destination != "" {
				hub.Signal(index.Destination)
				return
			}
		}
	}}
}
