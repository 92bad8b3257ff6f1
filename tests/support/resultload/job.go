package resultload

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

// behavior is what the workers do with a job.
type behavior int

const (
	succeeds behavior = iota
	// hasNoResult is acknowledged without a result.
	hasNoResult
	// hasLongResult has a result that is too long to be stored in a record.
	hasLongResult
	// acksTwice is acknowledged by two concurrent requests, with different results.
	acksTwice
	failsOnce
	failsAlways
	// isRejected is dead-lettered by its worker.
	isRejected
	isAbandonedOnce
	isAbandonedAlways
	// acksLate has its first attempt acknowledged around the expiry of the claim, which races with the next attempt.
	acksLate
	// acksLastAttemptLate fails until its last attempt, whose late ack races with the dead-lettering.
	acksLastAttemptLate
	// expires has a short TTL, and is abandoned if it is delivered.
	expires
	// mayExpire has a short TTL, and is acknowledged if it is delivered, which can be after the TTL.
	mayExpire
	behaviors
)

const (
	// Of every mixJobs jobs, each behavior other than succeeds has one.
	mixJobs = 100
	// One job in delayedOneIn is delayed, unless it has a TTL.
	delayedOneIn    = 30
	longResultBytes = 20_000
)

// job is the plan for one job, and what the clients have seen of it.
type job struct {
	behavior behavior
	delay    time.Duration

	// sentID is the ID or delayed ID that the send returned, and deliveredID the ID that a worker saw.
	sentID, deliveredID string
	// offered has the label of each ack that a worker has sent.
	offered []string
	// confirmedAttempt, unless 0, is an attempt whose ack succeeded before its claim expired.
	confirmedAttempt uint32
	// lookedUp is what a wait for the job returned during the load.
	lookedUp *client.JobStatus
}

func newJobs(n int, random *rand.Rand) []job {
	jobs := make([]job, n)
	for i := range jobs {
		j := &jobs[i]
		j.behavior = succeeds
		if b := behavior(i % mixJobs); b < behaviors {
			j.behavior = b
		}
		if !j.hasTTL() && random.IntN(delayedOneIn) == 0 {
			j.delay = time.Millisecond * time.Duration(1+random.Int64N(2*Visibility.Milliseconds()))
		}
	}
	random.Shuffle(n, func(a, b int) { jobs[a], jobs[b] = jobs[b], jobs[a] })
	return jobs
}

func (j *job) hasTTL() bool { return j.behavior == expires || j.behavior == mayExpire }

// keyOf gives each key three jobs.
func keyOf(index int) string { return "key-" + strconv.Itoa(index/3) }

func (l *Load) message(index int) client.Message {
	j := &l.jobs[index]
	m := client.Message{Key: []byte(keyOf(index)), Body: []byte(strconv.Itoa(index))}
	if j.delay > 0 {
		m.Delay = new(j.delay)
	}
	if j.hasTTL() {
		m.TTL = Visibility / 2 // it ends before a second attempt, so the job is never dead-lettered
	}
	return m
}

func (l *Load) recordSend(index int, id string) { l.update(index, func(j *job) { j.sentID = id }) }

// attemptLabel begins the label of each ack of an attempt.
func attemptLabel(index int, attempt uint32) string {
	return fmt.Sprintf("%d attempt %d ", index, attempt)
}

// resultBody returns the body of the result with a label.
func (j *job) resultBody(label string) []byte {
	if j.behavior == hasLongResult {
		label += strings.Repeat(".", longResultBytes)
	}
	return []byte(label)
}

// update changes the record of a job under the lock.
func (l *Load) update(index int, change func(*job)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(&l.jobs[index])
}
