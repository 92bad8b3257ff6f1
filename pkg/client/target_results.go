package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxResponseResultBytes leaves room for batchItemFailures in the 6 MiB of a response.
	maxResponseResultBytes = 5 << 20
	// blockedJobTimeout is how far ahead the claim of a job is kept while its result waits for the result topic.
	blockedJobTimeout = time.Minute
)

// itemResult is an entry of spillwayResults.
type itemResult struct {
	ID      string            `json:"itemIdentifier"`
	Body    []byte            `json:"bodyBase64,omitempty"`
	Object  string            `json:"object,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
}

// batchResponse is the response to the event of a synchronous trigger.
type batchResponse struct {
	Failures []itemFailure `json:"batchItemFailures"`
	Results  []itemResult  `json:"spillwayResults,omitempty"`

	resultBytes int
}

// addResult adds the result of a message that has succeeded, if it has one. A body for which there is no room is uploaded.
func (b *batchResponse) addResult(ctx context.Context, m eventMessage) error {
	if m.Result() == nil {
		return nil
	}
	fits := func() bool { return b.resultBytes+m.Result().encodedSize() <= maxResponseResultBytes }
	if !fits() {
		if m.origin == nil {
			return &ResultError{fmt.Errorf("it does not fit the response, so it must be uploaded: %w", ErrNoClient)}
		}
		if err := m.finishResult(ctx, 0); err != nil {
			return err
		}
	}
	result := m.Result()
	if !fits() {
		return &ResultError{queue.TooLarge("spillwayResults", maxResponseResultBytes, int64(b.resultBytes+result.encodedSize()))}
	}
	b.resultBytes += result.encodedSize()
	b.Results = append(b.Results, itemResult{ID: m.itemID, Body: result.Body, Object: result.Object.Name, Headers: result.Headers})
	return nil
}

// ackWithResult acknowledges a job with its result. A *ResultError means that the job is still claimed, and must be released.
func (j *runningJob) ackWithResult(ctx context.Context, result *JobResult) error {
	err := j.client.awaitResultTopic(ctx, j.message, func() error {
		var blockage error
		err := j.retryWhileClaimed(ctx, func(ctx context.Context) error {
			err := j.client.ackJobWithResult(ctx, j.message.reference(), *result)
			if resultTopicUnavailable(err) {
				blockage, err = err, nil
			}
			return err
		})
		if blockage != nil && j.claim.Err() != nil {
			return ErrClaimLost
		}
		return cmp.Or(blockage, err)
	})
	if resultTopicUnavailable(err) || isRejection(err) && !errors.Is(err, ErrClaimLost) {
		return &ResultError{err}
	}
	return err
}

// keepClaim implements claimOwner.
func (j *runningJob) keepClaim(ctx context.Context, _ *Received) {
	j.mu.Lock()
	left := time.Until(j.until)
	j.mu.Unlock()
	if left < blockedJobTimeout/2 {
		j.reportError(j.message, j.extend(ctx, blockedJobTimeout))
	}
}

// stopping implements claimOwner.
func (j *runningJob) stopping() <-chan struct{} { return j.interrupted }
