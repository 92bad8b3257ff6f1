package resultload

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The violations that only QueueLoad.Verify reports.
var (
	ErrCancel   = errors.New("the response to a cancel is wrong")
	ErrStarted  = errors.New("a cancelled job has started")
	ErrProgress = errors.New("a job's progress is not the last one that was reported")
	ErrJobID    = errors.New("a job does not have the ID that its send returned")
	ErrLimit    = errors.New("a key has exceeded its limit")
)

// finalLookups is the number of concurrent requests for the final statuses.
const finalLookups = 16

// QueueReport has the numbers of a verified load on a job queue.
type QueueReport struct {
	Totals wire.Totals
	// The cancelled jobs are counted by whether they had never started, were running, or were between two attempts. TooLate counts the
	// jobs that a cancel has found ended.
	CancelledUnstarted, CancelledRunning, CancelledBetween, TooLate int
	// Retries counts those that have taken effect, Checkpoints the deliveries with progress, and AtLimit those that filled a key's last place.
	Retries, Checkpoints, AtLimit int
	// Observations counts the responses that were compared.
	Observations int
}

// Exercised reports whether each kind of event has occurred.
func (r QueueReport) Exercised() bool {
	return min(r.CancelledUnstarted, r.CancelledRunning, r.CancelledBetween, r.TooLate, r.Retries, r.Checkpoints, r.AtLimit) > 0
}

// stored has the messages that a job has left in the result topic and the dead-letter topic.
type stored struct{ results, deadLetters []*client.Received }

// Verify checks a load whose end was announced, and returns the first violation of each kind. No fault may be injected while it runs.
func (l *QueueLoad) Verify() (QueueReport, error) {
	var report QueueReport
	messages, err := l.readStored()
	if err != nil {
		return report, err
	}
	if err := l.observeFinalStatuses(); err != nil {
		return report, err
	}
	violations := []error{l.verifyLimit(&report)}
	for index := range l.jobs {
		j := &l.jobs[index]
		for _, err := range j.verify(messages[index], &report) {
			isKnown := func(known error) bool { return errors.Is(known, errors.Unwrap(err)) }
			if err != nil && !slices.ContainsFunc(violations, isKnown) {
				violations = append(violations, fmt.Errorf("job %d: %w\n%s", index, err, j.history()))
			}
		}
	}
	return report, errors.Join(append(violations, l.verifyTotals(report))...)
}

func (l *QueueLoad) readStored() ([]stored, error) {
	out := make([]stored, l.Jobs)
	for _, topic := range []string{l.names.results, QueueName + wire.DeadLettersSuffix} {
		err := l.readByJob(topic, func(index int, m *client.Received) error {
			if s := &out[index]; topic == l.names.results {
				s.results = append(s.results, m)
			} else {
				s.deadLetters = append(s.deadLetters, m)
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// observeFinalStatuses makes each job's status its last observation.
func (l *QueueLoad) observeFinalStatuses() error {
	var lookups errgroup.Group
	lookups.SetLimit(finalLookups)
	for index := range l.jobs {
		lookups.Go(func() error {
			l.events.Add(1)
			if l.sample(index) != "" {
				return nil
			}
			l.mu.Lock()
			defer l.mu.Unlock()
			return fmt.Errorf("%w: job %d has no status: %w", ErrLookup, index, l.lastErr)
		})
	}
	return lookups.Wait()
}

// verify checks one job, and adds it to the report. Each error that is not nil wraps one violation.
func (j *queueJob) verify(s stored, report *QueueReport) []error {
	state, err := j.outcome(s)
	retries := len(s.deadLetters)
	switch state {
	case client.JobSucceeded:
		report.Totals.Succeeded++
	case client.JobCancelled:
		report.Totals.Cancelled++
	case client.JobDeadLettered:
		report.Totals.DeadLettered++
		retries--
	}
	report.Retries += retries
	j.countEvents(state, report)
	return []error{
		cmp.Or(err, j.verifyRetries(retries), j.verifyStored(s)),
		j.verifyCancels(), j.verifyNoLateStart(), j.verifyStates(state), j.verifyStatuses(), j.verifyFinalStatus(s), j.verifyProgress(), j.verifyID(s),
	}
}

// outcome returns how the job has ended according to the topics, its cancels and its acks. It ignores the statuses.
func (j *queueJob) outcome(s stored) (state string, _ error) {
	cancelled := slices.ContainsFunc(j.observations, func(o observation) bool { return o.cancel != nil && o.cancel.Cancelled })
	plainAck := slices.ContainsFunc(j.runs, func(r *run) bool { return r.acked.order != 0 && r.label == "" })
	switch {
	case len(s.results) > 1 || len(s.results) == 1 && cancelled:
		return client.JobSucceeded, fmt.Errorf("%w: it has %d results, and cancelled is %t", ErrTwoOutcomes, len(s.results), cancelled)
	case len(s.results) == 1:
		return client.JobSucceeded, nil
	case cancelled:
		return client.JobCancelled, nil
	case len(s.deadLetters) > 0: // a job without a result is never retried
		return client.JobDeadLettered, nil
	case plainAck:
		return client.JobSucceeded, nil
	}
	return "", fmt.Errorf("%w: it has none", ErrWrongOutcome)
}

// verifyRetries takes the number of dead letters that are not the job's final outcome.
func (j *queueJob) verifyRetries(superseded int) error {
	certain := 0
	for _, r := range j.retries {
		if r.certain {
			certain++
		}
	}
	ids := make(map[string]bool)
	for _, r := range j.runs {
		ids[r.messageID] = true
	}
	switch {
	case superseded > len(j.retries):
		return fmt.Errorf("%w: %d dead letters precede its end, with %d retries", ErrTwoOutcomes, superseded, len(j.retries))
	case superseded < certain || len(ids) > 1+superseded:
		return fmt.Errorf("%w: it was retried %d times and has run under %d IDs, but %d dead letters precede its end", ErrWrongOutcome, certain, len(ids), superseded)
	}
	return nil
}

func (j *queueJob) verifyStored(s stored) error {
	ended := make(map[string]bool)
	for _, m := range slices.Concat(s.results, s.deadLetters) {
		id := cmp.Or(m.Headers()[queue.HeaderResultSourceID], m.Headers()[queue.HeaderDeadSourceID])
		switch {
		case ended[id]:
			return fmt.Errorf("%w: its message %s has ended twice", ErrTwoOutcomes, id)
		case string(m.Key) != j.key:
			return fmt.Errorf("%w: %s has the key %q", ErrWrongOutcome, m.ID, m.Key)
		}
		ended[id] = true
	}
	if len(s.results) == 1 && j.runWith(s.results[0]) == nil {
		return fmt.Errorf("%w: no worker has sent the result %q", ErrWrongOutcome, s.results[0].Body)
	}
	return nil
}

// verifyID checks the job's ID in its deliveries, its result and its dead letters.
func (j *queueJob) verifyID(s stored) error {
	for _, r := range j.runs {
		if r.jobID != j.sentID {
			return fmt.Errorf("%w: %s has the job ID %s", ErrJobID, r, r.jobID)
		}
	}
	for _, m := range slices.Concat(s.results, s.deadLetters) {
		if id := m.Headers()[queue.HeaderJobID]; id != j.sentID {
			return fmt.Errorf("%w: its result or dead letter %s has the job ID %q", ErrJobID, m.ID, id)
		}
	}
	return nil
}

// runWith returns the run that has sent a result, or nil.
func (j *queueJob) runWith(result *client.Received) *run {
	for _, r := range j.runs {
		if r.label == string(result.Body) && r.messageID == result.Headers()[queue.HeaderResultSourceID] {
			return r
		}
	}
	return nil
}

// verifyFinalStatus compares the details of the last status with the job's result or dead letter.
func (j *queueJob) verifyFinalStatus(s stored) error {
	got := j.observations[len(j.observations)-1].status
	var id, attempts, reason string
	switch {
	case got.State == client.JobSucceeded && len(s.results) == 1 && j.runWith(s.results[0]) != nil:
		r := j.runWith(s.results[0])
		id, attempts = r.messageID, strconv.Itoa(int(r.attempt))
	case got.State == client.JobDeadLettered && len(s.deadLetters) > 0:
		last := slices.MaxFunc(s.deadLetters, func(a, b *client.Received) int {
			return cmp.Compare(a.Headers()[queue.HeaderDeadMoved], b.Headers()[queue.HeaderDeadMoved])
		})
		id, attempts, reason = last.Headers()[queue.HeaderDeadSourceID], last.Headers()[queue.HeaderDeadAttempts], last.Headers()[queue.HeaderDeadReason]
	case got.State == client.JobPending:
		return fmt.Errorf("%w: it is still pending", ErrLookup)
	default:
		return nil
	}
	if got.MessageID != id || strconv.Itoa(int(got.Attempts)) != attempts || got.Reason != reason {
		return fmt.Errorf("%w: want the ID %s, %s attempts and the reason %q at the end", ErrLookup, id, attempts, reason)
	}
	return nil
}

func (j *queueJob) countEvents(state string, report *QueueReport) {
	report.Observations += len(j.observations)
	for _, r := range j.runs {
		if r.checkpoint != "" {
			report.Checkpoints++
		}
	}
	switch {
	case j.cancelBegan.order == 0:
	case state != client.JobCancelled:
		report.TooLate++
	case len(j.runs) == 0:
		report.CancelledUnstarted++
	case slices.ContainsFunc(j.observations, func(o observation) bool { return o.cancel != nil && o.cancel.Running }):
		report.CancelledRunning++
	default:
		report.CancelledBetween++
	}
}

// verifyLimit counts the runs that hold a key's places whenever one of them starts.
func (l *QueueLoad) verifyLimit(report *QueueReport) error {
	runs := make(map[string][]*run)
	for i := range l.jobs {
		j := &l.jobs[i]
		runs[j.key] = append(runs[j.key], j.runs...)
	}
	for key, ofKey := range runs {
		for _, started := range ofKey {
			var holders []string
			for _, r := range ofKey {
				if r.holds(started.claim.ended) {
					holders = append(holders, r.String())
				}
			}
			if len(holders) > LimitPerKey {
				return fmt.Errorf("%w: %s has\n%s", ErrLimit, key, strings.Join(holders, "\n"))
			} else if len(holders) == LimitPerKey {
				report.AtLimit++
			}
		}
	}
	return nil
}

func (l *QueueLoad) verifyTotals(report QueueReport) error {
	got, err := l.queue.Status(l.ctx)
	if err != nil {
		return err
	}
	if got.State != wire.JobQueueFinished || got.Totals != report.Totals || got.Jobs != uint64(l.Jobs) || got.Waiting+got.Running > 0 {
		return fmt.Errorf("%w: the queue's status is %+v, want %d jobs with %+v", ErrTotals, *got, l.Jobs, report.Totals)
	}
	return l.verifyCompletion(report.Totals)
}
