package resultload

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stepTime separates two reports of progress. It exceeds the time by which a test lets a write arrive late, which would replace a newer value.
const stepTime = 250 * time.Millisecond

// handler is a run with its message.
type handler struct {
	*run
	message *client.Received
	index   int
	// retried is set if the message comes from a retry of the job.
	retried bool
}

// work claims jobs and starts their handlers, until the end of the topic.
func (l *QueueLoad) work(random *rand.Rand) {
	for l.ctx.Err() == nil {
		o := client.ClaimOptions{MaxMessages: 1 + random.IntN(maxClaimJobs), Wait: time.Duration(random.IntN(2)) * time.Second}
		began := l.now()
		claimed, err := l.Client.Claim(l.ctx, QueueName, l.names.subscription, o)
		if errors.Is(err, client.ErrEndOfTopic) {
			return
		}
		l.succeeded(err)
		var plain []handler
		for _, m := range claimed {
			h, err := l.recordRun(m, began)
			switch {
			case err != nil:
				l.fail(err)
			case l.jobs[h.index].isPlain():
				plain = append(plain, h)
			default:
				own := split(random)
				l.working.Go(func() { l.handle(h, own) })
			}
		}
		l.sleep(upTo(random, 4*pollInterval))
		l.ack(plain, true)
	}
}

func (l *QueueLoad) recordRun(m *client.Received, claimBegan instant) (handler, error) {
	body, err := m.Bytes(l.ctx)
	if err != nil {
		return handler{}, err
	}
	index, err := l.indexOf(body)
	if err != nil {
		return handler{}, err
	}
	h := handler{message: m, index: index, run: &run{
		messageID: m.ID.String(), attempt: m.Attempt, claim: span{claimBegan, l.now()}, checkpoint: string(m.LastProgress()), expires: m.ClaimExpires,
		jobID: cmp.Or(m.Headers()[queue.HeaderJobID], m.ID.String()),
	}}
	l.update(index, func(j *queueJob) {
		if len(j.runs) == 0 {
			l.delivered.Add(1)
		}
		j.runs = append(j.runs, h.run)
		h.retried = j.retried && j.runs[0].messageID != h.messageID
	})
	l.lastDelivered.Store(int64(index))
	l.events.Add(1)
	return h, nil
}

// handle treats a job as its plan says. It goes on in the same way if the job is cancelled, as a handler may.
func (l *QueueLoad) handle(h handler, random *rand.Rand) {
	p := &l.jobs[h.index].queuePlan
	b, cancel := p.behavior, p.cancel
	if h.retried {
		b = succeeds
	}
	if h.retried || h.attempt != p.cancelAttempt {
		cancel = never
	}
	for range p.steps {
		l.step(h)
	}
	l.sample(h.index)
	if cancel == whileRunning {
		l.runUntilTold(h, random)
	}

	first := h.attempt == 1
	dies, isLate := b == isAbandonedAlways || b == isAbandonedOnce && first, b == acksLate && first
	settleIn := raceMargin
	if isLate || dies && cancel == atSettle {
		settleIn = time.Until(h.expires) + upTo(random, 2*lateMargin) - lateMargin
	}
	if cancel == atSettle {
		pause := settleIn + upTo(random, 2*raceMargin) - raceMargin
		l.working.Go(func() { l.cancelAfter(h.index, pause) })
	}
	l.sleep(settleIn)
	switch {
	case dies:
	case b == failsAlways, b == failsOnce && first, b == isRejected:
		l.release(h, b == isRejected)
	default:
		l.ack([]handler{h}, b != hasNoResult)
	}
	if cancel == afterSettle {
		l.cancelAfter(h.index, upTo(random, retryBackoff))
	}
}

// runUntilTold cancels the job, and keeps its claim until a while after the handler has been told.
func (l *QueueLoad) runUntilTold(h handler, random *rand.Rand) {
	pause := upTo(random, stepTime)
	l.working.Go(func() { l.cancelAfter(h.index, pause) })
	for told := false; !told && time.Now().Before(h.expires) && l.ctx.Err() == nil; {
		told = l.step(h)
	}
	for range random.IntN(4) {
		l.step(h)
	}
}

// step reports progress or, if that is due, extends the claim. It returns whether the job is cancelled.
func (l *QueueLoad) step(h handler) (cancelled bool) {
	job := client.JobReference{Topic: QueueName, Subscription: l.names.subscription, Receipt: h.message.Receipt.String()}
	if left := time.Until(h.expires); left > 0 {
		send, began := l.reportProgress, l.now()
		if left < 3*Visibility/4 {
			send = l.extend
		}
		var err error
		cancelled, err = send(h, job, began)
		switch answered := l.succeeded(err); {
		case cancelled:
			l.observe(h.index, began, observation{source: "extension", state: client.JobCancelled})
		case answered: // so a handler that is not told of a cancel contradicts it
			l.observe(h.index, began, observation{source: "extension", state: client.JobPending})
		}
	}
	l.sleep(stepTime)
	return cancelled
}

func (l *QueueLoad) extend(h handler, job client.JobReference, began instant) (cancelled bool, _ error) {
	err := l.Client.ExtendJob(l.ctx, job, Visibility)
	cancelled = isCancelled(err)
	if err != nil && !cancelled {
		return false, err
	}
	if time.Now().Before(h.expires) { // otherwise the run may have lost its place in between
		l.update(h.index, func(*queueJob) { h.expires = began.time.Add(Visibility).Truncate(time.Millisecond) })
	}
	return cancelled, nil
}

func (l *QueueLoad) reportProgress(h handler, job client.JobReference, began instant) (cancelled bool, _ error) {
	var value int
	l.update(h.index, func(j *queueJob) {
		value = len(j.reports)
		j.reports = append(j.reports, progressReport{span: span{began: began}, messageID: h.messageID})
	})
	cancelled, err := l.Client.ReportProgress(l.ctx, job, value)
	l.update(h.index, func(j *queueJob) { j.reports[value].ended, j.reports[value].stored = l.now(), err == nil && !cancelled })
	return cancelled, err
}

// ack sends one request. If it fails despite the client's retries, the claims expire.
func (l *QueueLoad) ack(handlers []handler, withResults bool) {
	if len(handlers) == 0 {
		return
	}
	acks, receipts := make([]client.ResultAck, len(handlers)), make([]client.Receipt, len(handlers))
	for i, h := range handlers {
		l.update(h.index, func(*queueJob) {
			h.stopped = l.now()
			h.acked = h.stopped
			if withResults {
				h.label = attemptLabel(h.index, h.attempt) + h.messageID
			}
		})
		receipts[i] = h.message.Receipt
		acks[i] = client.ResultAck{Receipt: receipts[i], Result: client.JobResult{Body: []byte(h.label)}}
	}
	var errs []error
	var err error
	if withResults {
		errs, err = l.Client.AckWithResults(l.ctx, QueueName, l.names.subscription, acks)
	} else {
		errs, err = l.Client.Ack(l.ctx, QueueName, l.names.subscription, receipts)
	}
	for i := 0; i < len(handlers) && l.succeeded(err); i++ {
		// A plain ack says nothing, because it also succeeds if the job has ended in another way.
		if h := handlers[i]; l.settled(h, errs[i]) && withResults {
			l.observe(h.index, h.stopped, observation{source: "ack", state: client.JobSucceeded})
		}
	}
}

func (l *QueueLoad) release(h handler, deadLetter bool) {
	l.update(h.index, func(*queueJob) { h.stopped = l.now() })
	o := client.ReleaseOptions{DeadLetter: deadLetter, Reason: fmt.Sprint("attempt ", h.attempt, " has failed")}
	errs, err := l.Client.Release(l.ctx, QueueName, l.names.subscription, []client.Receipt{h.message.Receipt}, o)
	if l.succeeded(err) {
		l.settled(h, errs[0])
	}
}

// settled takes the outcome of a receipt in an ack or a release, and reports whether it is a success.
func (l *QueueLoad) settled(h handler, err error) bool {
	if isCancelled(err) {
		l.observe(h.index, h.stopped, observation{source: "settle", state: client.JobCancelled})
	}
	return l.succeeded(err)
}
