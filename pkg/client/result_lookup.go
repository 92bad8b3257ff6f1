package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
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
	// Result is set for JobSucceeded, except by SubmittedJob.Status. Its body may be delivered by reference, so read it with Bytes, Open or Save.
	Result *Received
	// Detail says why a finished job has no result. Its wording may change.
	Detail string
}

// ResultOptions are the optional arguments of GetResult and WaitForResult.
type ResultOptions struct {
	// ResultTopic is the subscription's result topic. If it is empty, each call reads it from the subscription, which costs a request
	// and needs the right to do so.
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
	return c.lookUpResult(ctx, resultTopic, topic, subscription, id, 0)
}

// WaitForResult is GetResult, but waits until the job is no longer pending, with or without a result, or until ctx ends. Once the
// server has responded, it also waits through outages.
func (c *Client) WaitForResult(ctx context.Context, topic, subscription, id string, o ResultOptions) (*JobStatus, error) {
	resultTopic, err := c.resultTopicOf(ctx, topic, subscription, o)
	if err != nil {
		return nil, err
	}
	var status *JobStatus
	err = c.pollUntil(ctx, opGetResult, func() (done bool, err error) {
		status, err = c.lookUpResult(ctx, resultTopic, topic, subscription, id, queue.MaxWait)
		return err == nil && status.State != JobPending, err
	})
	if err != nil {
		return nil, err
	}
	return status, nil
}

// WaitForEnd waits until the subscription has finished all messages of its sealed topic, or until ctx ends. If the subscription has a
// completion topic, it also waits for the announcement, and Status.Completion then has the totals. It polls the status at intervals
// that grow to RetryPolicy.MaxDelay. Once the server has responded, it also waits through outages.
func (c *Client) WaitForEnd(ctx context.Context, topic, subscription string) (*Subscription, error) {
	var sub *Subscription
	err := c.pollUntil(ctx, "wait for the end", func() (done bool, err error) {
		sub, err = c.GetSubscription(ctx, topic, subscription)
		s := sub.Status
		return err == nil && s != nil && s.End && (s.Totals == nil || s.Completion != nil), err
	})
	if err != nil {
		return nil, err
	}
	return sub, nil
}

// pollUntil repeats poll, with backoff, until it is done. Any error of the first call is final, because the address may be wrong.
func (c *Client) pollUntil(ctx context.Context, op string, poll func() (done bool, err error)) error {
	for calls := 1; ; calls++ {
		began := time.Now()
		done, err := poll()
		switch {
		case done:
			return nil
		case ctx.Err() != nil:
			return canceled(ctx, op)
		case err != nil && (calls == 1 || !isTransient(err)):
			return err
		}
		delay := c.retryDelay(calls, err)
		if err == nil {
			delay -= time.Since(began) // a long poll has waited already
		}
		if delay > 0 && !sleepUntilDone(ctx, delay) {
			return canceled(ctx, op)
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

func (c *Client) lookUpResult(ctx context.Context, resultTopic, topic, subscription, id string, wait time.Duration) (*JobStatus, error) {
	var response wire.JobResult
	r := &request{
		op: opGetResult, method: http.MethodGet, path: topicPath(resultTopic, "results", id), out: &response, wait: wait,
		query: queryOf("topic", topic, "subscription", subscription),
	}
	if wait > 0 {
		r.query.Set("wait", strconv.Itoa(int(wait.Seconds())))
	}
	if err := c.onTopic(ctx, resultTopic, r); err != nil {
		return nil, err
	}
	status, err := jobStatusOf(opGetResult, &response)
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
		State: in.State, Phase: in.Phase, ID: in.JobID, Key: key, Attempts: in.Attempts, Reason: in.Reason, Progress: in.Progress,
		Due: in.DueAt.Millis().Time(), Detail: in.Detail,
	}, nil
}
