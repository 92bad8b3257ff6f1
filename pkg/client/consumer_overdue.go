package client

// This file has what a worker does about handlers that ignore their cancellation.

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// overdueInterval is how often a worker looks for handlers to report, and repeats a report that has failed.
	overdueInterval = time.Second
	// maxRerunDelay bounds how long a redelivered message stays hidden because its earlier handler still runs.
	maxRerunDelay = time.Minute
)

// ignoresTimeout reports whether the handler is still running cancelGrace after its timeout.
func (d *handlerDeadline) ignoresTimeout() bool {
	at := d.at.Load()
	return at != nil && time.Since(*at) >= cancelGrace
}

// reportOverdue makes one attempt to tell the server that the handlers of these claims ignore their timeout. The result says for each
// whether it needs no further attempt.
func (c *Client) reportOverdue(ctx context.Context, topic, subscription string, receipts []Receipt, visibility time.Duration) (done []bool) {
	in := &wire.ExtendRequest{VisibilityTimeout: Seconds(visibility), Overdue: true}
	for _, receipt := range receipts {
		in.Receipts = append(in.Receipts, receipt.String())
	}
	ctx, cancel := withAttemptTimeout(ctx, watchTimeout)
	defer cancel()
	results, requestErr := c.sendExtend(ctx, topic, subscription, in, 1)
	for i := range receipts {
		err := requestErr
		if err == nil {
			err = apiError("extend", results[i].Error)
		}
		done = append(done, err == nil || !isTransientOrTimeout(err))
	}
	return done
}

// overdueLoop reports each handler that ignores HandlerTimeout once, until ctx ends.
func (l *leases) overdueLoop(ctx context.Context) {
	for l.c.options.HandlerTimeout > 0 && sleepUntilDone(ctx, overdueInterval) {
		for ds := range slices.Chunk(l.unreportedOverdue(), queue.MaxReceipts) {
			for i, done := range l.c.client.reportOverdue(ctx, l.c.topic, l.c.subscription, receiptsOf(ds), l.visibility) {
				ds[i].reportedOverdue = done
			}
		}
	}
}

func (l *leases) unreportedOverdue() (ds []*delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, running := range l.running {
		for _, d := range running {
			if !d.finished && !d.reportedOverdue && d.result.deadline.ignoresTimeout() {
				ds = append(ds, d)
			}
		}
	}
	return ds
}

// overdueLoop reports a job whose handler ignores HandlerTimeout once, and keeps the job's own timeout. It returns when ctx ends.
func (j *runningJob) overdueLoop(ctx context.Context) {
	for j.options.HandlerTimeout > 0 && sleepUntilDone(ctx, overdueInterval) {
		if j.message.result.deadline.ignoresTimeout() && j.sendOverdue(ctx) {
			return
		}
	}
}

func (j *runningJob) sendOverdue(ctx context.Context) (done bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	m := j.message
	return j.claim.Err() != nil || j.handedOff.Load() || j.client.reportOverdue(ctx, m.Topic, m.Subscription, []Receipt{m.Receipt}, j.timeLeft())[0]
}

// runKey identifies the deliveries whose handlers must not overlap: those of a key in an ordered run, and otherwise those of a message.
type runKey struct {
	key string
	id  MessageID
}

func (r *consumerRun) runKeyOf(m *Received) runKey {
	if r.ordered && len(m.Key) > 0 {
		return runKey{key: string(m.Key)}
	}
	return runKey{id: m.ID}
}

// follows reports whether m comes after another message of its key. Its delivery then proves that an operator has ended the other one,
// whose handler no longer holds the key. Segment IDs have no order, so commit times decide between segments.
func (m *Received) follows(other *Received) bool {
	if m.ID.Segment == other.ID.Segment {
		return m.ID.Offset > other.ID.Offset
	}
	return m.Created.After(other.Created)
}

// skipRerun gives back a redelivered message that must wait for an earlier handler, with its followers. The
// delay grows with the time since that handler's claim has ended, because the handler may never return.
func (r *consumerRun) skipRerun(s *slot, d, earlier *delivery) {
	d.retryAfter = min(max(time.Since(r.leases.supersede(earlier)), minRetryDelay), maxRerunDelay)
	r.release(d, ReleaseOptions{Delay: d.retryAfter, HasDelay: true, Uncounted: true})
	r.releaseFollowers(s, "")
}

// supersede cancels a handler whose message, or an earlier one of its key, was delivered again. It returns the earliest time at
// which the claim could end.
func (l *leases) supersede(d *delivery) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lose(d)
	return d.until
}
