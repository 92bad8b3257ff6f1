package resultload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The violations that Verify reports.
var (
	ErrTwoOutcomes  = errors.New("a job has two outcomes")
	ErrWrongOutcome = errors.New("a job's outcome contradicts what its workers did")
	ErrLookup       = errors.New("a lookup contradicts the job's outcome")
	ErrTotals       = errors.New("the totals are wrong")
	ErrAnnouncement = errors.New("the end was not announced exactly once")
)

// sampleJobs is about how many jobs Verify looks up.
const sampleJobs = 1000

// Report has the numbers of a verified load.
type Report struct {
	Totals wire.Totals
	// Results counts the result topic's messages, and Acks the acks of single jobs that the workers have sent.
	Results, Acks int
	// Waits counts the jobs that were looked up during the load, and Lookups those afterwards.
	Waits, Lookups int
}

// outcome has the message that a job has left in the result topic or the dead-letter topic. Both are nil if there is none.
type outcome struct{ result, deadLetter *client.Received }

// Verify checks a load whose end was announced, and returns the first violation. No fault may be injected while it runs.
func (l *Load) Verify() (Report, error) {
	var report Report
	// A worker that arrives after the end must not cause another announcement.
	if claimed, err := l.Client.Claim(l.ctx, JobTopic, Subscription, client.ClaimOptions{Wait: queue.MaxWait}); !errors.Is(err, client.ErrEndOfTopic) {
		return report, errors.Join(fmt.Errorf("%w: a claim returned %d jobs instead of the end", ErrAnnouncement, len(claimed)), err)
	}
	outcomes, err := l.readOutcomes()
	if err != nil {
		return report, err
	}
	for index, o := range outcomes {
		if err := l.verifyJob(index, o, &report); err != nil {
			j := &l.jobs[index]
			return report, fmt.Errorf("job %d (%s, behavior %d, acks %q): %w", index, j.sentID, j.behavior, j.offered, err)
		}
	}
	if report.Results < l.Jobs/2 {
		return report, fmt.Errorf("%d results of %d jobs are too few for a meaningful test", report.Results, l.Jobs)
	}
	return report, l.verifyCompletion(report.Totals)
}

func (l *Load) readOutcomes() ([]outcome, error) {
	outcomes := make([]outcome, l.Jobs)
	for _, topic := range []string{ResultTopic, DeadLetterTopic} {
		err := l.readByJob(topic, func(index int, m *client.Received) error {
			switch o := &outcomes[index]; {
			case *o != outcome{}:
				return fmt.Errorf("%w: the second one of job %d is %s in %s", ErrTwoOutcomes, index, m.ID, topic)
			case topic == ResultTopic:
				o.result = m
			default:
				o.deadLetter = m
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return outcomes, nil
}

// verifyJob checks one job, and adds it to the report.
func (l *Load) verifyJob(index int, o outcome, report *Report) error {
	j := &l.jobs[index]
	report.Acks += len(j.offered)
	var err error
	switch {
	case o.result != nil:
		report.Totals.Succeeded++
		report.Results++
		err = j.verifyResult(index, o.result)
	case o.deadLetter != nil:
		report.Totals.DeadLettered++
		err = j.verifyDeadLetter(o.deadLetter)
	case j.behavior == hasNoResult && len(j.offered) > 0:
		report.Totals.Succeeded++
	case j.hasTTL() && j.confirmedAttempt == 0:
		report.Totals.Removed++
	default:
		err = errors.New("it has neither a result nor a dead letter")
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrWrongOutcome, err)
	}
	if j.lookedUp != nil {
		report.Waits++
		if err := o.verifyLookup(j.lookedUp); err != nil {
			return fmt.Errorf("during the load: %w", err)
		}
	}
	if index%max(1, l.Jobs/sampleJobs) != 0 {
		return nil
	}
	report.Lookups++
	l.events.Add(1)
	status, err := l.Client.GetResult(l.ctx, JobTopic, Subscription, j.sentID, client.ResultOptions{ResultTopic: ResultTopic})
	if err != nil {
		return err
	}
	return o.verifyLookup(status)
}

func (j *job) verifyResult(index int, m *client.Received) error {
	sourceID, _ := m.Header(queue.HeaderResultSourceID)
	switch {
	case !slices.ContainsFunc(j.offered, func(label string) bool { return bytes.Equal(m.Body, j.resultBody(label)) }):
		return fmt.Errorf("no worker has sent the result %.40q", m.Body)
	case j.confirmedAttempt != 0 && !bytes.HasPrefix(m.Body, []byte(attemptLabel(index, j.confirmedAttempt))):
		return fmt.Errorf("the result is %.40q, although the ack of attempt %d succeeded", m.Body, j.confirmedAttempt)
	case string(m.Key) != keyOf(index) || sourceID != j.deliveredID || !m.Expires.IsZero():
		return fmt.Errorf("the result has the key %q, the source %s and the expiry %v", m.Key, sourceID, m.Expires)
	}
	return nil
}

func (j *job) verifyDeadLetter(m *client.Received) error {
	sourceID, _ := m.Header(queue.HeaderDeadSourceID)
	switch {
	case j.confirmedAttempt != 0:
		return fmt.Errorf("it was dead-lettered, although the ack of attempt %d succeeded", j.confirmedAttempt)
	case j.deliveredID != "" && sourceID != j.deliveredID:
		return fmt.Errorf("the dead letter has the source %s", sourceID)
	}
	return nil
}

func (o outcome) verifyLookup(got *client.JobStatus) error {
	want := client.JobFinished
	if o.result != nil {
		want = client.JobSucceeded
	} else if o.deadLetter != nil {
		want = client.JobDeadLettered
	}
	switch {
	case got.State != want:
		return fmt.Errorf("%w: got the state %s (%s), want %s", ErrLookup, got.State, got.Detail, want)
	case o.result != nil && (got.Result.ID != o.result.ID || !got.Result.ByReference() && !bytes.Equal(got.Result.Body, o.result.Body)):
		return fmt.Errorf("%w: got the result %s with %.40q, want %s with %.40q", ErrLookup, got.Result.ID, got.Result.Body, o.result.ID, o.result.Body)
	}
	return nil
}

func (l *driver) readAll(topic string) (all []*client.Received, _ error) {
	for m, err := range l.Client.PeekAll(l.ctx, topic, client.PeekOptions{Limit: queue.MaxPageSize}) {
		if err == nil {
			m.Body, err = m.Bytes(l.ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", topic, err)
		}
		all = append(all, m)
		l.events.Add(1)
	}
	return all, nil
}

// readByJob passes each message of a topic to visit, with the index of its job.
func (l *driver) readByJob(topic string, visit func(index int, m *client.Received) error) error {
	messages, err := l.readAll(topic)
	if err != nil {
		return err
	}
	for _, m := range messages {
		index, err := l.indexOf(m.Body)
		if err != nil {
			return fmt.Errorf("%s has %s: %w", topic, m.ID, err)
		}
		if err := visit(index, m); err != nil {
			return err
		}
	}
	return nil
}

func (l *driver) verifyCompletion(totals wire.Totals) error {
	sub, err := l.Client.GetSubscription(l.ctx, l.names.jobs, l.names.subscription)
	if err != nil {
		return err
	}
	messages, err := l.readAll(l.names.completion)
	if err != nil {
		return err
	}
	if len(messages) != 1 {
		return fmt.Errorf("%w: the completion topic has %d messages", ErrAnnouncement, len(messages))
	}
	var got wire.Completion
	if err := json.Unmarshal(messages[0].Body, &got); err != nil {
		return err
	}
	want := wire.Completion{Topic: l.names.jobs, Subscription: l.names.subscription, Round: 1, Jobs: uint64(l.Jobs), Totals: totals, AnnouncedAt: got.AnnouncedAt}
	if got != want {
		return fmt.Errorf("%w: the announcement is %+v, want %+v", ErrTotals, got, want)
	}
	if s := sub.Status; !s.End || s.Totals == nil || *s.Totals != totals || s.Completion == nil || *s.Completion != want {
		return fmt.Errorf("%w: the status has the end %t, %+v and %+v, want %+v", ErrTotals, s.End, s.Totals, s.Completion, want)
	}
	return nil
}
