package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const opGetJob = "get job"

// The API types of cancels and retries.
type (
	// JobCancelResult says whether a job is cancelled, or how else it has ended.
	JobCancelResult = wire.CancelResult
	// JobRetryResult says whether a job was retried, and gives its state.
	JobRetryResult = wire.RetryResult
)

// ErrJobUnknown is wrapped by the error for a job whose outcome cannot be known: the queue has no such ID, or the job or its result is no
// longer kept.
var ErrJobUnknown = errors.New("the outcome of the job is unknown")

// JobFailedError is the error of Job.Result for a job that has become a dead letter. See Job.DeadLetter and Job.Retry.
type JobFailedError struct {
	ID string
	// Reason is why the last attempt failed. It may quote the job's body.
	Reason   string
	Attempts uint32
}

// Error implements error.
func (e *JobFailedError) Error() string {
	if e.Reason == "" {
		return "job " + e.ID + " has failed"
	}
	return "job " + e.ID + " has failed: " + e.Reason
}

// JobRemovedError is the error of Job.Result for a job that has left its queue without an outcome.
type JobRemovedError struct {
	ID string
	// Reason is RemovedPurged, RemovedSkipped or RemovedExpired, or empty if that is unknown.
	Reason string
}

// Error implements error.
func (e *JobRemovedError) Error() string {
	if e.Reason == "" {
		return "job " + e.ID + " was removed"
	}
	return "job " + e.ID + " was removed: " + e.Reason
}

// Job is a job of a JobQueue, as its sender sees it. Unlike a JobReference, it has nothing to do with a claim.
type Job struct {
	// ID is what the job's send has returned. It stays valid when a delayed job becomes due, and after a retry.
	ID string
	// Duplicate reports that the submit has stored nothing, because this job has the same DedupID.
	Duplicate bool

	queue *JobQueue
}

// Status returns how the job is doing, without its result. It needs the right to produce, consume or read. For an ID that the queue cannot
// know, the error is ErrJobUnknown.
func (j *Job) Status(ctx context.Context) (*JobStatus, error) {
	var response wire.JobResult
	if err := j.send(ctx, &request{op: opGetJob, method: http.MethodGet, out: &response}); err != nil {
		return nil, err
	}
	return jobStatusOf(opGetJob, &response)
}

// Result waits until the job has ended, and returns its result, or nil if the job has succeeded without one. A large body is delivered by
// reference, so read it with Bytes, Open or Save. Result needs the right to read the queue's result topic.
//
// The error is a *JobFailedError, ErrJobCancelled or a *JobRemovedError if the job has not succeeded, and ErrJobUnknown if its outcome or
// its result is no longer kept. It wraps the error of ctx if that ends first. Once the server has responded, Result waits through outages.
func (j *Job) Result(ctx context.Context) (*Received, error) {
	q := j.queue
	status, err := q.client.WaitForResult(ctx, q.name, q.layout.Subscription, j.ID, ResultOptions{ResultTopic: q.layout.ResultTopic})
	switch {
	case err != nil:
		return nil, markUnknownJob(err)
	case status.State == JobSucceeded && status.Detail == "":
		return status.Result, nil
	case status.State == JobDeadLettered:
		return nil, &JobFailedError{ID: j.ID, Reason: status.Reason, Attempts: status.Attempts}
	case status.State == JobCancelled:
		return nil, jobCancelled(opGetResult)
	case status.State == JobRemoved:
		return nil, &JobRemovedError{ID: j.ID, Reason: status.Reason}
	}
	return nil, fmt.Errorf("job %s: %w: %s", j.ID, ErrJobUnknown, status.Detail)
}

// DeadLetter returns the dead letter of a failed job. It has the job's key, headers and body, and the stack trace in the header
// queue.HeaderDeadStackTrace. It needs the right to read the queue's dead-letter topic. The error is ErrMessageNotFound if the job has
// not failed, if its dead letter is gone, or if the caller may not see that topic.
func (j *Job) DeadLetter(ctx context.Context) (*Received, error) {
	status, err := j.Status(ctx)
	if err != nil {
		return nil, err
	}
	at := status.DeadLetter
	if at == nil {
		return nil, &clientError{&queue.Error{
			Op: "get dead letter", Subject: j.ID, Kind: queue.KindNotFound, Code: queue.CodeMessageNotFound,
			Message: "the job has no dead letter that you may see; its state is " + status.State,
		}}
	}
	return j.queue.client.GetJobMessage(ctx, at.Topic, at.ID)
}

// Cancel cancels the job wherever it is, and tells its handler if that is running. It needs the right to produce. If the job has already
// ended in another way, that is no error: JobCancelResult.Cancelled is false.
func (j *Job) Cancel(ctx context.Context) (out JobCancelResult, _ error) {
	err := j.send(ctx, &request{op: "cancel job", method: http.MethodPost, out: &out}, "cancel")
	return out, err
}

// Retry gives a job that has failed new attempts, under the same ID. It needs the right to produce or operate. For any other job,
// JobRetryResult.Retried is false. If a response is lost, the error is ErrOutcomeUnknown.
func (j *Job) Retry(ctx context.Context) (out JobRetryResult, _ error) {
	// A repeat would report that nothing was retried, or retry a job that has failed again.
	r := &request{op: "retry job", method: http.MethodPost, path: topicPath(j.queue.name, "jobs", j.ID, "retry"), out: &out}
	err := j.queue.client.change(ctx, j.queue.name, r)
	return out, markUnknownJob(err)
}

// send sends an idempotent request to the job, or to a resource below it.
func (j *Job) send(ctx context.Context, r *request, below ...string) error {
	r.path = topicPath(j.queue.name, append([]string{"jobs", j.ID}, below...)...)
	return markUnknownJob(j.queue.client.onTopic(ctx, j.queue.name, r))
}

func markUnknownJob(err error) error {
	if errors.Is(err, ErrMessageNotFound) || errors.Is(err, ErrDelayedNotFound) {
		return fmt.Errorf("%w: %w", ErrJobUnknown, err)
	}
	return err
}

func jobCancelled(op string) error {
	return &clientError{&queue.Error{Op: op, Kind: queue.KindConflict, Code: queue.CodeJobCancelled, Message: "the job was cancelled"}}
}

// refusedAsCancelled reports whether the result of a receipt says that its job was cancelled. It must not be used on a handler's error,
// which may be about another job.
func refusedAsCancelled(err error) bool {
	return err != nil && queue.CodeOf(err) == queue.CodeJobCancelled
}
