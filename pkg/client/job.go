package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	opStartJob = "start job"
	// startTimeout limits all attempts to start a job. It is below a trigger's default timeout, within which a webhook must respond.
	startTimeout = 25 * time.Second
)

// Job refers to the job of an asynchronous trigger. Any process that may consume from the subscription can settle or extend the
// job with it. Pass it on as JSON, or as the arguments of "spillway job". See Received.HandOff.
type Job struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
	Receipt      string `json:"receipt"`
}

// AckJob acknowledges a job that has succeeded. The error is ErrClaimLost if the job no longer holds its message, for example
// because it has timed out and was retried.
func (c *Client) AckJob(ctx context.Context, job Job) error {
	return c.onJob(ctx, job, func(receipts []Receipt) ([]error, error) {
		return c.Ack(ctx, job.Topic, job.Subscription, receipts)
	})
}

// RetryJob releases a job that has failed. Unless o has a delay, the message waits for the subscription's backoff, which by
// default is 1 s, doubled with each attempt. With o.Uncounted the job is postponed. Errors are as for AckJob.
func (c *Client) RetryJob(ctx context.Context, job Job, o ReleaseOptions) error {
	return c.onJob(ctx, job, func(receipts []Receipt) ([]error, error) {
		return c.Release(ctx, job.Topic, job.Subscription, receipts, o)
	})
}

// DeadLetterJob moves a job's message to the dead-letter topic now. If the subscription has none, it fails and the job stays
// unsettled. Other errors are as for AckJob.
func (c *Client) DeadLetterJob(ctx context.Context, job Job, reason string) error {
	return c.RetryJob(ctx, job, ReleaseOptions{DeadLetter: true, Reason: reason})
}

// ExtendJob makes a job time out after the given time from now, queue.MinVisibilityTimeout to queue.MaxJobTimeout. Errors are as for
// AckJob. A running handler uses Received.ExtendJob instead.
func (c *Client) ExtendJob(ctx context.Context, job Job, timeout time.Duration) error {
	return c.onJob(ctx, job, func(receipts []Receipt) ([]error, error) {
		return c.Extend(ctx, job.Topic, job.Subscription, receipts, timeout)
	})
}

// onJob sends a request with the job's receipt. The client retries a failed request, and onJob retries a failed receipt.
func (c *Client) onJob(ctx context.Context, job Job, send func([]Receipt) ([]error, error)) error {
	receipt, err := job.parseReceipt()
	if err != nil {
		return err
	}
	var requestErr error
	_, err = c.withRetries(ctx, c.retry.Attempts, true, func() error {
		var results []error
		results, requestErr = send([]Receipt{receipt})
		return cmp.Or(results...)
	})
	return cmp.Or(requestErr, err)
}

func (j Job) parseReceipt() (Receipt, error) {
	receipt, err := queue.ParseReceipt(j.Receipt)
	if err != nil {
		return receipt, queue.Invalid("receipt", nil, "is not a receipt")
	}
	return receipt, nil
}

// StartJob is for a target that reads a trigger's events itself, instead of using NewLambdaHandler or NewWebhookHandler. It takes
// the job with the event's receiptHandle, and returns the job with the receipt that replaces it. The job then times out after
// the given time from now.
//
// Only one call succeeds for each delivery. ErrClaimLost means that the event is a duplicate or came late, and must be ignored.
func (c *Client) StartJob(ctx context.Context, job Job, timeout time.Duration) (Job, error) {
	started, err := c.startJob(ctx, job, timeout, false)
	if err != nil {
		return Job{}, err
	}
	job.Receipt = started.receipt.String()
	return job, nil
}

// startedJob is the result of starting a job.
type startedJob struct {
	receipt Receipt
	// until is the earliest local time at which the new claim can end.
	until time.Time
	// reference locates the body if that was requested, unless bodyErr says that it is damaged.
	reference *wire.Reference
	bodyErr   error
}

func (c *Client) startJob(ctx context.Context, job Job, timeout time.Duration, reference bool) (started startedJob, err error) {
	receipt, err := job.parseReceipt()
	if err != nil {
		return started, err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	in := &wire.ExtendRequest{Receipts: []string{receipt.String()}, Start: c.ids.ID(), VisibilityTimeout: Seconds(timeout), References: reference}
	// After an attempt that may have succeeded, only this token can resume the job. Giving up would leave it idle until it times out.
	attempts, maybeStarted := 0, false
	retry := func(err error) bool {
		attempts++
		maybeStarted = maybeStarted || ambiguous(err)
		return isTransientOrTimeout(err) && (maybeStarted || attempts < c.retry.Attempts)
	}
	_, err = c.retryIf(ctx, 0, retry, func() error {
		started.until = time.Now().Add(timeout)
		result, err := c.sendStart(ctx, job, in)
		if in.References && queue.Is(err, queue.KindCorrupt) && !isExternal(err) {
			// The job of a damaged body has started too, and its receipt is needed to report the failure.
			started.bodyErr, in.References = err, false
			result, err = c.sendStart(ctx, job, in)
		}
		if err != nil {
			return err
		}
		started.reference = result.Reference
		if started.receipt, err = queue.ParseReceipt(result.Receipt); err != nil {
			return malformed(opStartJob, errors.New("no receipt"))
		}
		return nil
	})
	return started, err
}

// sendStart makes one attempt to start a job.
func (c *Client) sendStart(ctx context.Context, job Job, in *wire.ExtendRequest) (*wire.ReceiptResult, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout/3) // a request that hangs must leave time for another
	defer cancel()
	var response wire.ReceiptsAnswer
	r := &request{op: opStartJob, method: http.MethodPost, in: in, out: &response, consumes: true, attempts: 1}
	if err := c.onSubscription(ctx, job.Topic, job.Subscription, r, "extend"); err != nil {
		return nil, err
	}
	if len(response.Results) != 1 {
		return nil, malformed(opStartJob, errCount(len(response.Results), 1))
	}
	return &response.Results[0], apiError(opStartJob, response.Results[0].Error)
}
