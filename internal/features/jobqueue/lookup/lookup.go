package lookup

import (
	"cmp"
	"context"
	"sync"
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

// Deps are the dependencies of a Service. All but PaidWaits are required.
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
	// PaidWaits means that a request is billed by its duration, so that a caller should rather come back than be kept waiting.
	PaidWaits bool
}

// Service looks up the results of jobs. It is safe for concurrent use.
type Service struct {
	Deps

	mu       sync.Mutex // guards watchers, and the watches of each
	watchers map[watcherKey]*watcher
}

// New returns a Service.
func New(d Deps) *Service { return &Service{Deps: d, watchers: make(map[watcherKey]*watcher)} }

// Request names a job.
type Request struct {
	// ResultTopic is the topic that the caller may read. It needs no right on Topic, which has the job. Without it, Topic must be
	// a job queue, and the result is not read.
	ResultTopic, Topic, Subscription string
	// ID is a message ID or a delayed ID.
	ID string
	// Wait is how long to wait while the job is pending.
	Wait time.Duration
	// BodyBytes is as in logread.PeekRequest.
	BodyBytes *int
}

// Outcome is the place and the state of a job, after all of its promotions and redrives.
type Outcome struct {
	// State, Phase and Detail are as in wire.JobResult.
	State, Phase, Detail string
	// Job is the job's current message. Delayed is set instead while the job is in the delayed index. Both are zero if it has ended there.
	Job     queue.MessageID
	Delayed queue.DelayedID
	record.JobDetails
	Progress []byte
	// Due, Submitted, Started and Ended are the times of wire.JobResult.
	Due, Submitted, Started, Ended queue.Millis
	// Failure has the dead letter of a job in a job queue.
	Failure backlog.Outcome
	// Result is set by Get, for wire.JobSucceeded.
	Result *logview.Delivery

	// Topic and Subscription are the job's, as the lookup has read them.
	Topic        *catalog.Map
	Subscription *record.Subscription

	// recorded is the record that says how the job has ended, if there is one. message is what the cursor says otherwise.
	recorded entry
	message  backlog.PendingMessage
}

// Get returns the state of a job with its result, once it is no longer pending or the wait is over.
//
// Errors: Conflict with CodeResultLookupDisabled; NotFound for the result topic, and with CodeMessageNotFound for an ID of which
// nothing is known; Invalid; Corrupt; Canceled; the stores'.
func (s *Service) Get(ctx context.Context, req Request) (Outcome, error) {
	r, err := s.newRequest(req)
	if err != nil {
		return Outcome{}, err
	}
	q, err := r.newQuery(req.ID)
	if err != nil {
		return Outcome{}, err
	}
	if req.Wait > 0 {
		var ended Ended
		err := r.await(ctx, []*query{q}, req.Wait, 0, func(e Ended) bool {
			ended = e
			return true
		})
		if err != nil || ended.ID != "" {
			return ended.Outcome, cmp.Or(err, ended.Err)
		}
	}
	barrier := s.Meta.Barrier()
	if err := r.open(ctx, s.Views.ReloadSubscription); err != nil {
		return Outcome{}, err
	}
	out, err := q.follow(ctx)
	if err != nil || out.State == wire.JobPending {
		return out, err
	}
	return out, barrier.Wait(ctx)
}

// GetJob is Get for a job of a job queue, without its result.
//
// Errors: Conflict with CodeNotJobQueue; NotFound for the topic; the others of Get.
func (s *Service) GetJob(ctx context.Context, topic, id string, wait time.Duration) (Outcome, error) {
	return s.Get(ctx, Request{Topic: topic, Subscription: wire.JobQueueSubscription, ID: id, Wait: wait})
}

// Resolve is GetJob for a caller that will change the job. A pending job has either Job or Delayed.
//
// Errors: those of GetJob; Unavailable while the transaction that moves the job is only partly visible.
func (s *Service) Resolve(ctx context.Context, topic, id string) (Outcome, error) {
	out, err := s.GetJob(ctx, topic, id, 0)
	if err == nil && out.State == wire.JobPending && out.Job == (queue.MessageID{}) && out.Delayed == (queue.DelayedID{}) {
		return Outcome{}, &queue.Error{Op: "look up job", Subject: id, Kind: queue.KindUnavailable, Message: "the job is being moved; try again"}
	}
	return out, err
}

func (s *Service) newRequest(req Request) (*request, error) {
	return &request{Service: s, req: req}, cmp.Or(
		queue.ValidateTopicName("topic", req.Topic), queue.ValidateSubscriptionName("subscription", req.Subscription),
		longpoll.ValidateWait(req.Wait),
	)
}

func (r *request) newQuery(id string) (_ *query, err error) {
	q := &query{request: r, id: id}
	if q.job, err = queue.ParseMessageID(id); err == nil {
		return q, nil
	}
	if q.delayed, err = queue.ParseDelayedID(id); err == nil {
		return q, nil
	}
	return nil, queue.Invalid("id", nil, "is malformed; use the ID that the submit or send returned")
}

// Listener returns the store listener that wakes the waits for jobs that end without a result. The append of a result does that by itself.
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
