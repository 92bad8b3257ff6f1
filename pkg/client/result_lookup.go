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
	JobFinished     = wire.JobFinished
)

// The values of JobStatus.Phase.
const (
	PhaseDelayed  = wire.PhaseDelayed
	PhaseQueued   = wire.PhaseQueued
	PhaseRunning  = wire.PhaseRunning
	PhaseRetrying = wire.PhaseRetrying
)

// JobStatus is the outcome of a job, as far as it is known.
type JobStatus struct {
	// State is JobPending, JobSucceeded, JobDeadLettered, JobCancelled, or JobFinished if the job has ended and no result can be found.
	State string
	// Phase is set for JobPending: PhaseDelayed, PhaseQueued, PhaseRunning or PhaseRetrying.
	Phase string
	// ID is the job's current ID in its topic. It is empty until a delayed job is due, and a redrive changes it.
	ID string
	// Key is nil if the job has none.
	Key []byte
	// Attempts counts the deliveries since the job's send or latest redrive, including one that is running.
	Attempts uint32
	// Reason is why the job was dead-lettered, or why the last attempt of a pending job failed.
	Reason string
	// Progress is the last value that a handler has reported, or nil.
	Progress json.RawMessage
	// Due is when a job that is delayed or retrying can be claimed, and otherwise zero.
	Due time.Time
	// Result is set for JobSucceeded, except by Job.Status. Its body may be delivered by reference, so read it with Bytes, Open or Save.
	Result *Received
	// Detail says why a finished job has no result. Its wording may change.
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
	switch {
	case err != nil:
		return nil, err
	case response.State == JobSucceeded && response.Result == nil:
		return nil, malformed(opGetResult, errors.New("a success without a result"))
	case response.Result != nil:
		if status.Result, err = receivedOfJSON(c, resultTopic, opGetResult, response.Result); err != nil {
			return nil, err
		}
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
	return &JobStatus{
		State: in.State, Phase: in.Phase, ID: in.MessageID, Key: key, Attempts: in.Attempts, Reason: in.Reason, Progress: slices.Clone(in.Progress),
		Due: in.DueAt.Millis().Time(), Detail: in.Detail,
	}, nil
}
