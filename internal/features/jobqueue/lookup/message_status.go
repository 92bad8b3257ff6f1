package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file gives a lookup the form of a message's status.

// MessageStatus says where a message stands in a subscription.
type MessageStatus struct {
	backlog.PendingMessage
	// Outcome is set for backlog.MessageFinished.
	Outcome backlog.Outcome
}

// MessageStatus returns the status of a message, by its ID or its delayed ID. If the subscription has lookups, it is that of a lookup,
// and so follows promotions and redrives. Its ID is zero unless the message has had an offset.
//
// Errors: NotFound for the topic or the subscription, and with CodeMessageNotFound as for Get; Invalid; Corrupt; the stores'.
func (s *Service) MessageStatus(ctx context.Context, topic, subscription, id string) (status MessageStatus, _ error) {
	q, err := (&request{Service: s, req: Request{Topic: topic, Subscription: subscription}}).newQuery(id)
	if err == nil {
		err = q.readSubscription(ctx, s.Views.ReloadSubscription)
	}
	switch {
	case err != nil:
		return status, err
	case q.sub.ResultLookup == 0 && q.hasJobID():
		status.PendingMessage, err = s.Backlog.MessageStatusIn(ctx, q.topic, q.sub, q.job)
	default:
		status, err = q.lookUpStatus(ctx)
	}
	if q.sub.ResultLookup == 0 && !q.hasJobID() && queue.CodeOf(err) == queue.CodeMessageNotFound {
		return status, &queue.Error{
			Op: "get message status", Subject: id, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound,
			Message: "no message with this ID is delayed any longer, and without result_lookup the subscription cannot know what became of it",
		}
	}
	if err == nil {
		err = s.Backlog.ExplainInFlight(ctx, q.topic, q.sub, &status.PendingMessage)
	}
	if err == nil && status.State == backlog.MessageFinished && status.Outcome.Kind == "" {
		status.Outcome, err = s.Backlog.InferOutcome(ctx, q.topic, q.sub, status.PendingMessage)
		if dead := status.Outcome.DeadLetter; dead != nil {
			status.Reason = dead.Reason
		}
	}
	return status, err
}

// lookUpStatus leaves the outcome of a finished message empty if that can only be inferred.
func (q *query) lookUpStatus(ctx context.Context) (status MessageStatus, _ error) {
	out, err := q.followToEnd(ctx)
	if err != nil {
		return status, err
	}
	status.PendingMessage = backlog.PendingMessage{ID: q.job, State: backlog.MessageFinished, Attempts: out.Attempts, Reason: out.Reason}
	switch {
	case out.State == wire.JobCancelled:
		status.Outcome.Kind = wire.OutcomeCancelled
	case out.Failure.Kind != "":
		status.Outcome = out.Failure
	case out.State == wire.JobDeadLettered:
		var letter DeadLetter
		letter, _, err = q.FindDeadLetter(ctx, out)
		status.Outcome = letter.outcome(out.Reason)
	case out.State == wire.JobRemoved:
		status.Outcome = backlog.Outcome{Kind: wire.OutcomeRemoved, Detail: out.Detail}
	case out.recorded.rec != nil:
		status.Outcome.Kind = wire.OutcomeAcknowledged
	case out.Phase == wire.PhaseDelayed && out.message.State == "":
		status.State, status.NextAttempt = backlog.PendingWaiting, out.Due
	case out.State == wire.JobPending && out.message.State == "": // its promotion or redrive is still to be committed
		status.State = backlog.PendingReady
	case out.message.State == "", out.State == stateUnknown && out.message.State != backlog.MessageFiltered:
		status.Outcome = backlog.Outcome{Kind: wire.OutcomeUnknown, Detail: out.Detail}
	default:
		status.PendingMessage = out.message
	}
	return status, err
}

// DeadLetter is where a job went when it failed. It may have been removed from there.
type DeadLetter struct {
	Topic   *catalog.Map
	ID      queue.MessageID
	MovedAt queue.Millis
}

// outcome returns the outcome of the job of a dead letter, which has no ID if it was not found.
func (l DeadLetter) outcome(reason string) backlog.Outcome {
	out := backlog.Outcome{Kind: wire.OutcomeDeadLettered}
	if l.ID.Segment != "" {
		out.DeadLetter, out.DeadLetterTopic = &backlog.DeadLetter{ID: l.ID, MovedAt: l.MovedAt, Reason: reason}, l.Topic.Name
	}
	return out
}

// FindDeadLetter returns the place of a job that a lookup has reported as dead-lettered. It finds none if that is no longer in the
// subscription's dead-letter topic, or if the record predates format 11. Errors are those of the store.
func (s *Service) FindDeadLetter(ctx context.Context, job Outcome) (_ DeadLetter, found bool, _ error) {
	rec := job.recorded.rec
	if rec == nil || rec.Outcome != record.JobsDeadLettered || rec.DeadLetterTopic == "" || !job.Subscription.DeadLetters() {
		return DeadLetter{}, false, nil
	}
	dead, err := s.Catalog.DeadLetterTopic(ctx, job.Topic, job.Subscription)
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) || err == nil && dead.ID() != rec.DeadLetterTopic {
		return DeadLetter{}, false, nil
	}
	if err != nil {
		return DeadLetter{}, false, err
	}
	id, found, err := s.messageOf(ctx, job.recorded)
	return DeadLetter{Topic: dead, ID: id, MovedAt: rec.Committed}, found, err
}

// FindResult returns the ID of a job's result without reading it, or the zero ID if the topic has none. Errors are those of the store.
func (s *Service) FindResult(ctx context.Context, job Outcome, results *catalog.Map) (none queue.MessageID, _ error) {
	if rec := job.recorded.rec; rec == nil || rec.Outcome != record.JobsAppended || rec.Destination != results.ID() {
		return none, nil
	}
	id, found, err := s.messageOf(ctx, job.recorded)
	if !found {
		return none, err
	}
	seg, err := s.Views.FindSegment(ctx, results, id.Segment)
	if seg == nil {
		return none, err
	}
	loc, found, _, err := s.Views.NewView(results, seg, s.Clock.Millis()).Locate(ctx, id.Offset)
	if !found || loc.Ref.ID != job.recorded.job.Ref.ID { // a restore that has split a transaction can give the offset to another result
		return none, err
	}
	return id, nil
}
