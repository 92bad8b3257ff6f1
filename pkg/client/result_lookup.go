package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const opGetResult = "get result"

// The values of JobStatus.State.
const (
	JobPending      = wire.JobPending
	JobSucceeded    = wire.JobSucceeded
	JobDeadLettered = wire.JobDeadLettered
	JobCancelled    = wire.JobCancelled
	JobRemoved      = wire.JobRemoved
	JobFinished     = wire.JobFinished
)

// The values of JobStatus.Reason for JobRemoved.
const (
	RemovedPurged  = wire.RemovedPurged
	RemovedSkipped = wire.RemovedSkipped
	RemovedExpired = wire.RemovedExpired
)

// The values of JobStatus.Phase.
const (
	PhaseDelayed  = wire.PhaseDelayed
	PhaseQueued   = wire.PhaseQueued
	PhaseRunning  = wire.PhaseRunning
	PhaseRetrying = wire.PhaseRetrying
)

// DeadLetterLocation names a dead letter by its topic and its ID there.
type DeadLetterLocation = wire.DeadLetterLocation

// JobStatus is the outcome of a job, as far as it is known.
type JobStatus struct {
	// State is JobPending, JobSucceeded, JobDeadLettered, JobCancelled or JobRemoved. Outside a job queue, a job that has ended is
	// JobFinished if no result can be found.
	State string
	// Phase is set for JobPending: PhaseDelayed, PhaseQueued, PhaseRunning or PhaseRetrying.
	Phase string
	// MessageID is the ID of the job's current message. It is empty until a delayed job is due, and a retry changes it.
	MessageID string
	// Key is nil if the job has none.
	Key []byte
	// Attempts counts the deliveries since the job's send or latest redrive, including one that is running.
	Attempts uint32
	// Reason is why the job was dead-lettered, or why the last attempt of a pending job failed. For JobRemoved, it is RemovedPurged,
	// RemovedSkipped or RemovedExpired, if that is known.
	Reason string
	// Progress is the last value that a handler has reported, or nil.
	Progress json.RawMessage
	// Due is when a job that is delayed or retrying can be claimed, and otherwise zero.
	Due time.Time
	// Submitted is when the job was sent, Started when its running attempt began, and Ended when it ended. Each is zero if it is unknown.
	Submitted, Started, Ended time.Time
	// DeadLetter is set for a failed job of a job queue, if the caller may see the dead-letter topic. See Job.DeadLetter.
	DeadLetter *DeadLetterLocation
	// Result is set for JobSucceeded if the job has one that is still kept, except by Job.Status. Its body may be delivered by
	// reference, so read it with Bytes, Open or Save.
	Result *Received
	// Detail says why a job that has ended has no result. It is empty for a job that has succeeded without one. Its wording may change.
	Detail string
}

// ResultOptions are the optional arguments of GetResult and WaitForResult.
type ResultOptions struct {
	// ResultTopic is the subscription's result topic. If it is empty, it is read from the subscription, which costs a request
	// and needs the right to do so. Concurrent waits share what was read.
	ResultTopic string
}

// JobID returns the ID by which GetResult and WaitForResult find the message's result, whether or not the message is delayed. It is
// empty if Err is set.
func (r Result) JobID() string {
	switch {
	case r.Err != nil:
		return ""
	case r.ID.Segment != "":
		return r.ID.String()
	default:
		return r.Delayed.String()
	}
}

// GetResult returns the state of a job, and its result if it has one. id is the Result.JobID of the send. The subscription needs a
// ResultLookup, or the error is ErrResultLookupDisabled. The caller needs the right to read the result topic.
func (c *Client) GetResult(ctx context.Context, topic, subscription, id string, o ResultOptions) (*JobStatus, error) {
	resultTopic, err := c.resultTopicOf(ctx, topic, subscription, o)
	if err != nil {
		return nil, err
	}
	var response wire.JobResult
	err = c.onTopic(ctx, resultTopic, &request{
		op: opGetResult, method: http.MethodGet, path: topicPath(resultTopic, "results", id), out: &response,
		query: queryOf("topic", topic, "subscription", subscription),
	})
	if err != nil {
		return nil, err
	}
	return c.statusWithResult(resultTopic, &response)
}

// WaitForResult is GetResult, but waits until the job is no longer pending, with or without a result, or until ctx ends. Once the
// server has responded, it also waits through outages. Concurrent calls for one subscription share requests, up to 200 jobs in each.
func (c *Client) WaitForResult(ctx context.Context, topic, subscription, id string, o ResultOptions) (*JobStatus, error) {
	outcome := c.awaitJob(ctx, waiterKey{resultTopic: o.ResultTopic, topic: topic, subscription: subscription}, id)
	if outcome.err != nil {
		return nil, outcome.err
	}
	return c.statusWithResult(outcome.resultTopic, outcome.job)
}

// WaitForEnd waits until the subscription has finished all messages of its sealed topic, or until ctx ends. If the subscription has a
// completion topic, it also waits for the announcement, and Status.Completion then has the totals. It polls the status at intervals
// that grow to RetryPolicy.MaxDelay. Once the server has responded, it also waits through outages.
func (c *Client) WaitForEnd(ctx context.Context, topic, subscription string) (*Subscription, error) {
	const op = "wait for the end"
	for calls := 1; ; calls++ {
		began := time.Now()
		sub, err := c.GetSubscription(ctx, topic, subscription)
		switch s := sub.Status; {
		case err == nil && s != nil && s.End && (s.Totals == nil || s.Completion != nil):
			return sub, nil
		case ctx.Err() != nil:
			return nil, canceled(ctx, op)
		case err != nil && (calls == 1 || !isTransient(err)): // at first, the address may be wrong
			return nil, err
		}
		delay := c.retryDelay(calls, err)
		if err == nil {
			delay -= time.Since(began)
		}
		if delay > 0 && !sleepUntilDone(ctx, delay) {
			return nil, canceled(ctx, op)
		}
	}
}

func (c *Client) resultTopicOf(ctx context.Context, topic, subscription string, o ResultOptions) (string, error) {
	if o.ResultTopic != "" {
		return o.ResultTopic, nil
	}
	sub, err := c.GetSubscriptionSettings(ctx, topic, subscription)
	if err != nil {
		return "", err
	}
	if name := sub.Config.ResultTopic; name != nil && *name != "" {
		return *name, nil
	}
	return "", &clientError{&queue.Error{
		Op: opGetResult, Kind: queue.KindConflict, Code: queue.CodeResultLookupDisabled, Message: "the subscription has no result_topic",
	}}
}

// statusWithResult converts a lookup. The status shares no memory with it that a caller could change.
func (c *Client) statusWithResult(resultTopic string, response *wire.JobResult) (*JobStatus, error) {
	status, err := jobStatusOf(opGetResult, response)
	if err == nil && response.Result != nil {
		status.Result, err = receivedOfJSON(c, resultTopic, opGetResult, response.Result)
	}
	if err != nil {
		return nil, err
	}
	return status, nil
}

// jobStatusOf converts a lookup, without its result.
func jobStatusOf(op string, in *wire.JobResult) (*JobStatus, error) {
	key, err := textOrBase64(&in.Key, in.KeyBase64)
	switch {
	case err != nil:
		return nil, malformed(op, err)
	case in.State == "":
		return nil, malformed(op, errors.New("no state"))
	}
	status := &JobStatus{
		State: in.State, Phase: in.Phase, MessageID: in.MessageID, Key: key, Attempts: in.Attempts, Reason: in.Reason, Progress: slices.Clone(in.Progress),
		Due: in.DueAt.Millis().Time(), Detail: in.Detail,
		Submitted: in.SubmittedAt.Millis().Time(), Started: in.StartedAt.Millis().Time(), Ended: in.EndedAt.Millis().Time(),
	}
	if in.DeadLetter != nil {
		status.DeadLetter = new(*in.DeadLetter)
	}
	return status, nil
}
