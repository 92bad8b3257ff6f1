package backfill

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Failures iterates over the dead letters of the jobs whose latest outcome is a failure, always in the same order. Before
// the end it yields all dead letters so far. An error ends the iteration.
func (b *Backfill) Failures(ctx context.Context, s *Status) iter.Seq2[*client.Received, error] {
	ended := s.Succeeded + s.DeadLettered
	if s.State != wire.JobQueueCancelled && s.State != wire.JobQueueCancelling { // cancelling a backfill does not dismiss its earlier failures
		ended += s.Cancelled
	}
	if ended >= s.Jobs { // every job has an outcome in the last round
		return b.LastRoundFailures(ctx, s)
	}
	return b.selectFailures(ctx, s, true)
}

// LastRoundFailures is Failures without the jobs that have failed only before the last seek.
func (b *Backfill) LastRoundFailures(ctx context.Context, s *Status) iter.Seq2[*client.Received, error] {
	return b.selectFailures(ctx, s, false)
}

func (b *Backfill) selectFailures(ctx context.Context, s *Status, includeEarlier bool) iter.Seq2[*client.Received, error] {
	if s.Round <= 1 {
		return b.deadLetters(ctx, s)
	}
	return func(yield func(*client.Received, error) bool) {
		selected, err := b.latestFailures(ctx, s, includeEarlier)
		if err != nil {
			yield(nil, err)
			return
		}
		for m, err := range b.deadLetters(ctx, s) {
			if (err != nil || selected[m.ID]) && !yield(m, err) {
				return
			}
		}
	}
}

// failure is the newest dead letter of a job.
type failure struct {
	job        string
	deadLetter client.MessageID
	at         time.Time
}

// latestFailures returns the IDs of the last round's dead letters. With includeEarlier, it adds the newest dead letter of
// each other job that has no later result.
func (b *Backfill) latestFailures(ctx context.Context, s *Status, includeEarlier bool) (map[client.MessageID]bool, error) {
	byJob := make(map[string]failure)
	for m, err := range b.deadLetters(ctx, s) {
		if err != nil {
			return nil, err
		}
		// A dead letter can keep its job's creation time, but becomes visible when it is moved.
		if job, _ := m.Header(queue.HeaderDeadSourceID); !m.Visible.Before(byJob[job].at) {
			byJob[job] = failure{job, m.ID, m.Visible}
		}
	}
	// A dead letter does not name its round, but the last round's are the newest, and its total says how many they are.
	newestFirst := slices.SortedFunc(maps.Values(byJob), func(a, b failure) int {
		return cmp.Or(b.at.Compare(a.at), cmp.Compare(a.job, b.job))
	})
	selected := make(map[client.MessageID]bool)
	for _, f := range newestFirst[:min(uint64(len(newestFirst)), s.DeadLettered)] {
		selected[f.deadLetter] = true
		delete(byJob, f.job)
	}
	if !includeEarlier || len(byJob) == 0 {
		return selected, nil
	}
	for m, err := range b.Results(ctx, s) {
		if queue.Is(err, queue.KindNotFound) { // the failures can be retried without the results
			break
		}
		if err != nil {
			return nil, err
		}
		if job, _ := m.Header(queue.HeaderResultSourceID); m.Created.After(byJob[job].at) {
			delete(byJob, job)
		}
	}
	for _, f := range byJob {
		selected[f.deadLetter] = true
	}
	return selected, nil
}
