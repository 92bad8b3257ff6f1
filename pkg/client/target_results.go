package client

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// blockedJobTimeout is how far ahead the claim of a job is kept while its result waits for the result topic.
const blockedJobTimeout = time.Minute

// ackWithResult acknowledges a job with its result. A *ResultError means that the job is still claimed, and must be released.
func (j *runningJob) ackWithResult(ctx context.Context, result *JobResult) error {
	err := j.client.awaitResultTopic(ctx, j.message, func() error {
		var blockage error
		err := j.retryWhileClaimed(ctx, func(ctx context.Context) error {
			err := j.client.ackJobWith(ctx, j.message.reference(), result, j.message.watched())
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
