package resultload

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxClaimJobs = 100
	// A late ack is sent up to lateMargin before or after the expiry of its claim.
	lateMargin = 200 * time.Millisecond
)

// attempt is one delivery of a job.
type attempt struct {
	*client.Received
	index int
}

// work claims and settles jobs until the end of the topic, or until the load stops it.
func (l *Load) work(random *rand.Rand) {
	for !l.stopping.Load() && l.ctx.Err() == nil {
		claimed, err := l.Client.Claim(l.ctx, JobTopic, Subscription, client.ClaimOptions{MaxMessages: 1 + random.IntN(maxClaimJobs), Wait: time.Second})
		if errors.Is(err, client.ErrEndOfTopic) {
			return
		}
		if l.succeeded(err) && len(claimed) > 0 {
			l.settle(claimed, random)
		} else {
			l.sleep(pollInterval)
		}
	}
}

// settle treats each job of a claim as its behavior says. If a request fails despite the client's retries, its claims expire.
func (l *Load) settle(claimed []*client.Received, random *rand.Rand) {
	var withResult, withoutResult, twice, late, failed, rejected []attempt
	for _, m := range claimed {
		a, err := l.recordDelivery(m)
		if err != nil {
			l.fail(err)
			return
		}
		switch b, first := l.jobs[a.index].behavior, m.Attempt == 1; {
		case b == expires, b == isAbandonedAlways, b == isAbandonedOnce && first:
		case b == failsAlways, b == failsOnce && first, b == acksLastAttemptLate && !m.LastAttempt:
			failed = append(failed, a)
		case b == isRejected:
			rejected = append(rejected, a)
		case b == acksLate && first, b == acksLastAttemptLate:
			late = append(late, a)
		case b == hasNoResult:
			withoutResult = append(withoutResult, a)
		case b == acksTwice:
			withResult, twice = append(withResult, a), append(twice, a)
		default:
			withResult = append(withResult, a)
		}
	}
	if len(late) > 0 {
		due := late[0].ClaimExpires.Add(time.Duration(random.Int64N(int64(2*lateMargin))) - lateMargin)
		l.working.Go(func() {
			l.sleep(time.Until(due))
			l.ackWithResults(late, "late")
		})
	}
	l.working.Go(func() { l.ackWithResults(twice, "second") })
	l.working.Go(func() { l.release(failed, client.ReleaseOptions{HasDelay: true}) })
	l.working.Go(func() { l.release(rejected, client.ReleaseOptions{DeadLetter: true}) })
	l.working.Go(func() { l.ack(withoutResult) })
	l.ackWithResults(withResult, "first")
}

func (l *Load) recordDelivery(m *client.Received) (attempt, error) {
	body, err := m.Bytes(l.ctx)
	if err != nil {
		return attempt{}, err
	}
	index, err := l.indexOf(body)
	if err != nil {
		return attempt{}, err
	}
	l.events.Add(1)
	l.update(index, func(j *job) {
		if j.deliveredID == "" {
			j.deliveredID = m.ID.String()
			l.delivered.Add(1)
		} else if j.deliveredID != m.ID.String() {
			err = fmt.Errorf("job %d was stored twice, as %s and %s", index, j.deliveredID, m.ID)
		}
	})
	return attempt{m, index}, err
}

func (l *Load) ackWithResults(attempts []attempt, request string) {
	if len(attempts) == 0 {
		return
	}
	acks := make([]client.ResultAck, len(attempts))
	for i, a := range attempts {
		acks[i] = client.ResultAck{Receipt: a.Receipt, Result: client.JobResult{Body: l.jobs[a.index].resultBody(l.offer(a, request))}}
	}
	errs, err := l.Client.AckWithResults(l.ctx, JobTopic, Subscription, acks)
	l.recordAcks(attempts, errs, err)
}

func (l *Load) ack(attempts []attempt) {
	if len(attempts) == 0 {
		return
	}
	for _, a := range attempts {
		l.offer(a, "plain")
	}
	errs, err := l.Client.Ack(l.ctx, JobTopic, Subscription, receiptsOf(attempts))
	l.recordAcks(attempts, errs, err)
}

// offer records an ack before it is sent, and returns its label.
func (l *Load) offer(a attempt, request string) string {
	label := attemptLabel(a.index, a.Attempt) + request
	l.update(a.index, func(j *job) { j.offered = append(j.offered, label) })
	return label
}

// recordAcks ignores a response that arrives after its claim's expiry. An ack also succeeds if the job has ended in another way.
func (l *Load) recordAcks(attempts []attempt, errs []error, err error) {
	if !l.succeeded(err) {
		return
	}
	now := time.Now()
	for i, a := range attempts {
		if l.succeeded(errs[i]) && now.Before(a.ClaimExpires) && (a.Expires.IsZero() || now.Before(a.Expires)) {
			l.update(a.index, func(j *job) { j.confirmedAttempt = a.Attempt })
		}
	}
}

func (l *Load) release(attempts []attempt, o client.ReleaseOptions) {
	if len(attempts) == 0 {
		return
	}
	errs, err := l.Client.Release(l.ctx, JobTopic, Subscription, receiptsOf(attempts), o)
	for _, err := range slices.Concat(errs, []error{err}) {
		l.succeeded(err)
	}
}

func receiptsOf(attempts []attempt) []client.Receipt {
	receipts := make([]client.Receipt, len(attempts))
	for i, a := range attempts {
		receipts[i] = a.Receipt
	}
	return receipts
}

// watch waits for the outcomes of jobs that were sent recently, one after another, as their senders would.
func (l *Load) watch(random *rand.Rand) {
	for !l.stopping.Load() && l.sleep(pollInterval) {
		// Job 0 may belong to the last worker, which ends only after the watchers.
		index := int(l.sent.Load()) - 1 - random.IntN(maxSendJobs)
		if index < 1 {
			continue
		}
		var id string
		l.update(index, func(j *job) { id = j.sentID })
		status, err := l.Client.WaitForResult(l.ctx, JobTopic, Subscription, id, client.ResultOptions{ResultTopic: ResultTopic})
		if l.succeeded(err) {
			l.update(index, func(j *job) {
				if j.lookedUp == nil {
					j.lookedUp = status
				}
			})
		}
	}
}

// holdLastAttempt sends the first job, and fails it until the claim of its last attempt, which it keeps.
func (l *Load) holdLastAttempt() error {
	l.jobs[0] = job{behavior: isAbandonedAlways}
	if err := l.sendNext(1); err != nil {
		return err
	}
	for {
		claimed, err := l.Client.Claim(l.ctx, JobTopic, Subscription, client.ClaimOptions{Wait: queue.MaxWait, VisibilityTimeout: queue.MaxVisibilityTimeout})
		if err != nil || len(claimed) != 1 {
			return errors.Join(errors.New("the first job was not delivered"), err)
		}
		l.lastClaim = claimed[0].Receipt
		if claimed[0].LastAttempt {
			return nil
		}
		errs, err := l.Client.Release(l.ctx, JobTopic, Subscription, []client.Receipt{l.lastClaim}, client.ReleaseOptions{HasDelay: true})
		if err := errors.Join(append(errs, err)...); err != nil {
			return err
		}
	}
}

// abandonLastAttempt shortens the last claim to the usual timeout, as if its worker had extended it until now.
func (l *Load) abandonLastAttempt() error {
	errs, err := l.Client.Extend(l.ctx, JobTopic, Subscription, []client.Receipt{l.lastClaim}, Visibility)
	if err != nil || errors.Is(errs[0], client.ErrClaimLost) { // an attempt whose response was lost has shortened it
		return err
	}
	return errs[0]
}
