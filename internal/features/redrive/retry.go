package redrive

import (
	"cmp"
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file redrives one failed job within its request. The job's record in the redrive index guards the step.
//
// In a job queue, every redrive writes that record on condition of the version that it has read. That excludes a second move even
// from another subscription of the dead letters. An ordinary redrive would not do for a retry: a subscription runs one at a time,
// and the job would stay failed until the leader got to it.

// maxRetryAttempts bounds the steps of a retry. Those of different jobs conflict on the cursor of the dead letters.
const maxRetryAttempts = 32

// RetryJob redrives a dead-lettered job of a job queue, and returns its state afterwards. retried is false if the job is in another
// state, or if a concurrent request has redriven it. The caller needs no right on the dead-letter topic.
//
// Errors: those of lookup.Service.Resolve; Sealed; Conflict if the dead letter is gone, is claimed, or is excluded by a filter, and after too many
// conflicts with other retries.
// After OutcomeUnknown, look the job up or repeat the call.
func (s *Service) RetryJob(ctx context.Context, topic, id string) (retried bool, state string, _ error) {
	failed, err := s.Lookup.Resolve(ctx, topic, id)
	if err != nil || failed.State != wire.JobDeadLettered {
		return false, failed.State, err
	}
	r := &retry{
		Service: s, failed: failed,
		job: move.FailedJob{Subscription: failed.Subscription, ID: failed.Job, Version: meta.NewVersion(s.IDs)},
	}
	err = r.run(catalog.WithCaller(ctx, catalog.Caller{}))
	if errors.Is(err, reroute.ErrNewRound) { // the job may be pending again
		retried, state, err = s.RetryJob(ctx, topic, id)
		return retried, state, queue.Unsure(err, r.unknown)
	}
	if err != nil {
		return false, "", queue.Unsure(err, r.unknown)
	}
	if r.retried {
		return true, wire.JobPending, nil
	}
	latest, err := s.Lookup.GetJob(ctx, topic, id, 0)
	return false, latest.State, err
}

// retry is one call of RetryJob. All of its attempts write the same version, which shows after a lost response who has moved the job.
type retry struct {
	*Service
	failed lookup.Outcome
	job    move.FailedJob
	letter lookup.DeadLetter
	// unknown is set once an attempt may have taken effect without a response.
	unknown bool
	retried bool
}

func (r *retry) refuse(message string) error {
	return &queue.Error{Op: "retry job", Subject: r.job.ID.String(), Kind: queue.KindConflict, Code: queue.CodeConflict, Message: message}
}

func (r *retry) errGone() error {
	return r.refuse("the job's dead letter was discarded, purged or moved to another topic; submit the job again")
}

func (r *retry) errSealed() error {
	return &queue.Error{Op: "retry job", Subject: r.job.ID.String(), Kind: queue.KindSealed, Message: "the job queue is sealed or fenced, and accepts no jobs"}
}

// run returns nil once the job has been redriven, by anybody.
func (r *retry) run(ctx context.Context) (err error) {
	if r.failed.Topic.Topic.SealedOrFenced() {
		return r.errSealed()
	}
	var found bool
	if r.letter, found, err = r.Lookup.FindDeadLetter(ctx, r.failed); err != nil || !found {
		return cmp.Or(err, r.errGone())
	}
	to := r.failed.Topic
	return meta.Retry(ctx, r.IDs, r.job.ID.String(), maxRetryAttempts, func() error {
		barrier := r.Meta.Barrier()
		version, redriven, err := r.readRedrive(ctx, &r.job, r.letter.MovedAt)
		if err != nil {
			return err
		}
		if redriven {
			r.retried = version == r.job.Version
			return barrier.Wait(ctx)
		}
		if to == nil {
			if to, err = r.Catalog.OpenID(ctx, r.failed.Topic.Name, r.failed.Topic.ID()); err != nil {
				return err
			}
		}
		r.job.If = meta.AtOrAbsent(version)
		err = r.attempt(ctx, to)
		to = nil // it may be why the attempt has failed
		return err
	})
}

// attempt makes one step. It returns meta.ErrStale if another should follow.
func (r *retry) attempt(ctx context.Context, to *catalog.Map) error {
	if to.Topic.SealedOrFenced() {
		return r.errSealed()
	}
	step, err := r.plan(ctx, to)
	if cause, ok := errors.AsType[*permanentError](err); ok {
		return r.refuse(cause.text)
	}
	if err != nil {
		return err
	}
	if step.Moved == 0 && step.End {
		// A read can see that a concurrent redrive has taken the dead letter, and still miss its record.
		key := record.RedriveIndexKey(r.job.Subscription, r.job.ID)
		if _, err := r.Meta.Transact(ctx, []meta.Op{meta.Check{Key: key, If: r.job.If, Kind: meta.KindJobIndex}}); err != nil {
			return staleIfCurable(err)
		}
		if step.Busy > 0 {
			return r.refuse("a consumer of the dead-letter topic has claimed the job's dead letter, or released it with a delay")
		}
		return r.errGone()
	}
	if err := step.Commit(ctx); err != nil {
		r.unknown = r.unknown || queue.Is(err, queue.KindOutcomeUnknown)
		return staleIfCurable(err)
	}
	r.retried = step.Moved > 0
	if !r.retried { // the step has only worked towards the dead letter
		return meta.ErrStale
	}
	return nil
}

// staleIfCurable makes meta.Retry repeat an attempt after the errors that it would not retry by itself.
func staleIfCurable(err error) error {
	if queue.Is(err, queue.KindOutcomeUnknown) || errors.Is(err, move.ErrRelocated) {
		return meta.ErrStale
	}
	return err
}

// plan plans the move from the subscription that tracks redrives. It never takes a dead letter from another, which may have consumers.
func (r *retry) plan(ctx context.Context, to *catalog.Map) (_ *reroute.Step, err error) {
	id := r.letter.ID
	req := reroute.Request{Range: record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1}, Limit: 1}
	if req.Topic, err = r.Catalog.OpenID(ctx, r.letter.Topic.Name, r.letter.Topic.ID()); err != nil {
		return nil, err
	}
	req.Subscription = req.Topic.Subscriptions[DefaultSubscription]
	if req.Subscription == nil {
		if req.Subscription, err = r.createDefaultSubscription(ctx, req.Topic); err != nil {
			return nil, err
		}
	}
	if req.Segment, err = req.Topic.Find(ctx, id.Segment); err != nil {
		return nil, err
	}
	if req.Segment == nil || req.Subscription.StartsAfter(req.Segment) {
		return &reroute.Step{End: true}, nil
	}
	req.Route = func(ctx context.Context, msg *reroute.Candidate) (reroute.Destination, error) {
		// A restore that has split a transaction can give the offset to another dead letter.
		if from, job := originOf(msg); job != r.job.ID || from.subscription != r.job.Subscription.Name {
			return reroute.Destination{}, nil
		}
		dest := reroute.Destination{Topic: to, Subscription: r.job.Subscription.Name, Continues: &r.job}
		if to.Subscriptions[dest.Subscription] == nil {
			return dest, &permanentError{queue.CodeSubscriptionNotFound, "the job queue's subscription was deleted"}
		}
		return dest, checkRecipients(ctx, msg, dest)
	}
	return r.Reroute.Plan(ctx, req)
}
