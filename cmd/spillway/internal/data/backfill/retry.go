package backfill

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// deadLetterHeaderPrefix begins the headers that a job gets when it is dead-lettered.
const deadLetterHeaderPrefix = "spillway-dead-letter-"

var retrySuffix = regexp.MustCompile(`^(.*\.retry)(\d{0,6})$`)

// RetryName returns the default name for the retry of the backfill: NAME.retry, and for that NAME.retry2, and so on.
func (b *Backfill) RetryName() string {
	match := retrySuffix.FindStringSubmatch(b.Name)
	if match == nil || b.RetryOf == "" {
		return b.Name + ".retry"
	}
	number, _ := strconv.Atoi(match[2]) // 0 if there is none
	return match[1] + strconv.Itoa(max(number, 1)+1)
}

// CheckRetryOf verifies that the backfill was created from the failures of source.
func (b *Backfill) CheckRetryOf(source *Backfill) error {
	if b.mark.RetryOfID != source.mark.ID {
		return conflictf("backfill %s exists, but is not a retry of this backfill %s; name another one: spillway backfill retry %[2]s NEW", b.Name, source.Name)
	}
	return nil
}

// SetRetry records the name of the backfill that is about to retry this one's failures.
func (b *Backfill) SetRetry(ctx context.Context, name string) error {
	if b.attribute(record.BackfillRetriedAs) == name {
		return nil
	}
	_, err := b.client.UpdateTopic(ctx, b.Name, client.TopicPatch{Attributes: map[string]*string{record.BackfillRetriedAs: &name}})
	return err
}

// retry returns the latest backfill that has retried this one's failures, or nil if there is none that the caller may see.
func (b *Backfill) retry(ctx context.Context) (*Backfill, error) {
	name := b.attribute(record.BackfillRetriedAs)
	if name == "" {
		return nil, nil
	}
	retry, err := Open(ctx, b.client, name)
	switch {
	case errors.Is(err, client.ErrTopicNotFound), errors.Is(err, ErrNotBackfill), errors.Is(err, client.ErrForbidden):
		return nil, nil
	case err != nil || retry.mark.RetryOfID != b.mark.ID:
		return nil, err
	}
	return retry, nil
}

// retries returns the backfill's retry, the retry of that, and so on.
func (b *Backfill) retries(ctx context.Context) (all []*Backfill, err error) {
	for {
		b, err = b.retry(ctx)
		if b == nil {
			return all, err
		}
		all = append(all, b)
	}
}

// FailedJobs returns the dead letters of a backfill that has ended, as the jobs for another. The caller must close them.
func (b *Backfill) FailedJobs(ctx context.Context, s *Status) (*Jobs, error) {
	if s.State == wire.JobQueueSubscriptionDeleted {
		return nil, b.SubscriptionDeletedError()
	}
	if !s.HasEnded() {
		return nil, conflictf("backfill %s has not ended, so more jobs may fail; wait with: spillway backfill status %[1]s --wait", b.Name)
	}
	jobs := NewJobs()
	jobs.retryOf, jobs.deadLetterTopic = b, s.DeadLetterTopic
	if err := b.addFailures(ctx, s, jobs); err != nil {
		jobs.Close()
		return nil, err
	}
	return jobs, nil
}

func (b *Backfill) addFailures(ctx context.Context, s *Status, jobs *Jobs) error {
	for m, err := range b.Failures(ctx, s) {
		if err != nil {
			return err
		}
		failed, err := jobOfDeadLetter(ctx, m)
		if err == nil {
			err = jobs.add(failed)
		}
		if err != nil {
			return fmt.Errorf("dead letter %s: %w", m.ID, err)
		}
	}
	return nil
}

// jobOfDeadLetter keeps the header queue.HeaderJobID, by which a retry's topic continues the job. It adds none, because the checksum of an
// interrupted retry covers the headers.
func jobOfDeadLetter(ctx context.Context, m *client.Received) (_ *job, err error) {
	headers := m.Headers()
	maps.DeleteFunc(headers, func(name, _ string) bool { return strings.HasPrefix(name, deadLetterHeaderPrefix) })
	if queue.ValidateHeaders("headers", headers) != nil { // a job whose own headers are at a limit runs under a new ID
		delete(headers, queue.HeaderJobID)
	}
	failed := &job{Record: batch.Record{Key: m.Key}}
	if m.DedupID != "" {
		failed.DedupID = []byte(m.DedupID)
	}
	if failed.Headers, err = batch.MakeHeaders(headers); err != nil {
		return nil, err
	}
	if m.Size <= maxInlineBytes { // a size is negative until the body is fetched
		if failed.Body, err = m.Bytes(ctx); err != nil || len(failed.Body) <= maxInlineBytes {
			return failed, err
		}
	}
	failed.Body, failed.deadLetterID = nil, []byte(m.ID.String())
	return failed, nil
}
