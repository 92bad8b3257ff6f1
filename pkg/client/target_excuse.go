package client

// This file implements "Excuses" of docs/internals/consumers.md for the jobs of a webhook.

import (
	"context"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// withdrawalTime is how long an excused job's claim outlasts its timeout, so that the excuse can still be withdrawn.
const withdrawalTime = 5 * time.Second

// announceStop keeps the job excused from the end of stopping, so that a kill costs it no attempt. It returns when ended does, or when the
// job has timed out or was handed off. ctx limits the requests.
func (j *runningJob) announceStop(ctx, stopping context.Context, ended <-chan struct{}) {
	select {
	case <-stopping.Done():
	case <-ended:
		return
	}
	var flushing sync.WaitGroup
	defer flushing.Wait()
	flushing.Go(func() { j.message.watched().flush(ctx) })
	for !j.handedOff.Load() {
		if j.hasTimedOut() {
			if j.setExcuse(ctx, notExcused) {
				return
			}
		} else {
			j.setExcuse(ctx, excused)
		}
		select {
		case <-time.After(excuseInterval):
		case <-ended:
			if j.hasTimedOut() {
				j.setExcuse(ctx, notExcused)
			}
			return
		}
	}
}

// hasTimedOut reports whether the job has exceeded its own timeout, or its handler HandlerTimeout before a shutdown canceled it.
func (j *runningJob) hasTimedOut() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return !time.Now().Before(j.until) || j.timedOut.Load() || j.deadline.hasPassed() && !j.canceled.Load()
}

// setExcuse keeps the job's timeout, and reports whether the server has the wanted state or no longer holds the job.
func (j *runningJob) setExcuse(ctx context.Context, want excuseState) (stored bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.excuse == want {
		return true
	}
	left := time.Until(j.until)
	if want == excused {
		left += withdrawalTime
	}
	ctx, cancel := context.WithTimeout(ctx, withdrawalTime)
	defer cancel()
	m := j.message
	results, err := j.client.setExcuse(ctx, m.Topic, m.Subscription, []Receipt{m.Receipt}, min(max(left, queue.MinVisibilityTimeout), queue.MaxJobTimeout), want)
	j.excuse = excuseAfter(want, results, 0, err)
	return j.excuse == want
}
