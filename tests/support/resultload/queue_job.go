package resultload

import (
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// cancelMoment is when the sender of a job cancels it.
type cancelMoment int

const (
	never cancelMoment = iota
	// afterSend finds the job queued or delayed, or races with its promotion or claim.
	afterSend
	// whileDelayed gives the job a delay that outlasts the load.
	whileDelayed
	// whileRunning makes the handler run until it is told, and for a while longer.
	whileRunning
	// atSettle races with the ack or the release, or with the expiry of a claim that is abandoned.
	atSettle
	// afterSettle finds the job ended, waiting for its next attempt, or in the claim of a dead worker.
	afterSettle
	// atRetry races with the retry of a failed job, and with the attempts that follow.
	atRetry
	cancelMoments
)

const (
	// One job in specialOneIn gets a random plan. The others succeed at once.
	specialOneIn = 4
	// Each keyWindow consecutive jobs share windowKeys keys, so that most jobs wait for their key's limit.
	keyWindow, windowKeys = 200, 25
	endlessDelay          = 30 * 24 * time.Hour
)

// queuePlan is what happens to a job of a job queue, unless a fault intervenes.
type queuePlan struct {
	key      string
	delay    time.Duration
	behavior behavior
	// steps is how often each attempt reports progress.
	steps int
	// retried makes the sender retry the job if it fails. It then succeeds.
	retried bool
	cancel  cancelMoment
	// cancelAttempt is the attempt to which cancel refers, and cancellers the number of concurrent cancels.
	cancelAttempt uint32
	cancellers    int
}

func newQueuePlan(index int, random *rand.Rand) queuePlan {
	p := queuePlan{key: "key-" + strconv.Itoa(index/keyWindow*windowKeys+random.IntN(windowKeys))}
	if index%specialOneIn != 0 {
		return p
	}
	choices := []behavior{succeeds, succeeds, hasNoResult, failsOnce, failsAlways, isRejected, isAbandonedOnce, isAbandonedAlways, acksLate}
	p.behavior, p.steps = choices[random.IntN(len(choices))], random.IntN(3)
	failsToTheEnd := p.behavior == failsAlways || p.behavior == isAbandonedAlways
	p.cancel, p.cancelAttempt, p.cancellers = cancelMoment(index/specialOneIn)%cancelMoments, 1, 1+random.IntN(2)
	if failsToTheEnd && random.IntN(2) == 0 {
		p.cancelAttempt = maxDeliveries
	}
	if p.cancel == atRetry && !failsToTheEnd {
		p.behavior = isRejected
	}
	p.retried = p.cancel == atRetry || (failsToTheEnd || p.behavior == isRejected) && random.IntN(2) == 0
	if p.cancel == whileDelayed {
		p.delay = endlessDelay
	} else if random.IntN(4) == 0 {
		p.delay = time.Millisecond + upTo(random, Visibility).Truncate(time.Millisecond)
	}
	return p
}

// isPlain reports whether the job's attempts can share their acks with other jobs.
func (p *queuePlan) isPlain() bool {
	return p.behavior == succeeds && p.steps == 0 && p.cancel == never
}

func upTo(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}

// instant is a point in the load's history. Many have the same time if that is simulated, so order counts them. It is 0 for
// something that has not happened.
type instant struct {
	order int64
	time  time.Time
}

func (a instant) before(b instant) bool { return a.order != 0 && (b.order == 0 || a.order < b.order) }

// span covers a request, with all of its repeats.
type span struct{ began, ended instant }

func (a span) precedes(b span) bool { return a.ended.before(b.began) }

// queueJob is the plan for one job, and what the clients have seen of it.
type queueJob struct {
	queuePlan
	sentID string
	// offeredAt is when the job's first send began.
	offeredAt time.Time
	runs      []*run
	reports   []progressReport
	// observations has each response that says in which state the job is, except the deliveries.
	observations []observation
	// cancelBegan is when the first cancel was sent.
	cancelBegan instant
	retries     []retryCall
}

// run is one call of a handler.
type run struct {
	// messageID changes with each retry of the job, and jobID must not.
	messageID, jobID string
	attempt          uint32
	// claim is the request that has delivered the job, with checkpoint as its last progress.
	claim      span
	checkpoint string
	// expires is the latest expiry of the claim that the server has confirmed.
	expires time.Time
	// stopped is when the handler returned. It stays zero if the worker has died, whose job keeps its place until the claim expires.
	stopped instant
	// acked is when an ack was sent, and label the body of its result, if it has one.
	acked instant
	label string
}

// holds reports whether the run has its job, and its key's place, at an instant.
func (r *run) holds(at instant) bool {
	return !at.before(r.claim.ended) && at.before(r.stopped) && at.time.Before(r.expires)
}

// progressReport is one report. Its value is its index among those of the job.
type progressReport struct {
	span
	messageID string
	// stored means that the server has confirmed it.
	stored bool
}

// observation is a response that says in which state a job was at some point of the span.
type observation struct {
	span
	// source names the request.
	source, state string
	// status and cancel are set for those requests.
	status *client.JobStatus
	cancel *client.JobCancelResult
}

// retryCall is a retry that has taken effect, or whose outcome is unknown.
type retryCall struct {
	span
	certain bool
}
