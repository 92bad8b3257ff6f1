package backfill

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/jobqueue"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// outcomeKind describes the results or the dead letters.
type outcomeKind struct {
	topicHeader, idHeader, subscriptionHeader string
	// includesRetries is set if the outcomes of a backfill's retries count as its own.
	includesRetries bool
}

// Results iterates over the results that the backfill and its retries have so far. An error ends the iteration.
func (b *Backfill) Results(ctx context.Context, s *Status) iter.Seq2[*client.Received, error] {
	return b.outcomes(ctx, s.ResultTopic, outcomeKind{queue.HeaderResultSourceTopic, queue.HeaderResultSourceID, queue.HeaderResultSubscription, true})
}

// Successes returns the number of jobs that have succeeded in the backfill, or in a retry with the same result topic.
func (b *Backfill) Successes(ctx context.Context, s *Status) (uint64, error) {
	retries, err := b.retries(ctx)
	sum := s.Succeeded
	for _, retry := range retries {
		status, err := retry.Status(ctx)
		if err != nil {
			return 0, err
		}
		if status.ResultTopic == s.ResultTopic {
			sum += status.Succeeded
		}
	}
	return sum, err
}

// deadLetters iterates over the dead letters of all rounds. An error ends the iteration.
func (b *Backfill) deadLetters(ctx context.Context, s *Status) iter.Seq2[*client.Received, error] {
	return b.outcomes(ctx, s.DeadLetterTopic, outcomeKind{queue.HeaderDeadSourceTopic, queue.HeaderDeadSourceID, queue.HeaderDeadSubscription, false})
}

// outcomes iterates over the messages of a topic that stem from the backfill's jobs, always in the same order.
func (b *Backfill) outcomes(ctx context.Context, topic string, kind outcomeKind) iter.Seq2[*client.Received, error] {
	return func(yield func(*client.Received, error) bool) {
		t, err := b.client.GetTopic(ctx, topic)
		if errors.Is(err, client.ErrTopicNotFound) {
			err = &queue.Error{Kind: queue.KindNotFound, Message: "topic " + topic + " was deleted, with the outcomes that backfill " + b.Name + " had stored there"}
		}
		var isOwn func(*client.Received) (bool, error)
		if err == nil {
			isOwn, err = b.outcomeFilter(ctx, t, kind)
		}
		if err != nil {
			yield(nil, err)
			return
		}
		for m, err := range readTopic(ctx, b.client, topic) {
			own := false
			if err == nil {
				own, err = isOwn(m)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if subscription, _ := m.Header(kind.subscriptionHeader); subscription == Subscription && own && !yield(m, nil) {
				return
			}
		}
	}
}

// outcomeFilter recognizes the backfill's outcomes in a topic. That may be shared, also with an earlier backfill of the same name,
// so they are recognized by the segment of their job. A restore replaces the segments, and leaves only the name and the time.
func (b *Backfill) outcomeFilter(ctx context.Context, t *client.Topic, kind outcomeKind) (func(*client.Received) (bool, error), error) {
	if b.owns(t) && b.IsRestored() {
		return func(*client.Received) (bool, error) { return true, nil }, nil
	}
	sources := []*Backfill{b}
	if kind.includesRetries {
		retries, err := b.retries(ctx)
		if err != nil {
			return nil, err
		}
		sources = append(sources, retries...)
	}
	own, restored := make(map[queue.SegmentID]bool), make(map[string]time.Time)
	for _, source := range sources {
		segments, err := listSegments(ctx, b.client, source.Name)
		if err != nil {
			return nil, err
		}
		for _, segment := range segments {
			own[segment.ID] = true
		}
		if source.IsRestored() {
			restored[source.Name] = source.topic.CreatedAt.Millis().Time()
		}
	}
	strangers := make(map[string]bool)
	return func(m *client.Received) (_ bool, err error) {
		name, _ := m.Header(kind.topicHeader)
		if created, ok := restored[name]; ok && !m.Visible.Before(created) {
			return true, nil
		}
		source, _ := m.Header(kind.idHeader)
		id, parseErr := queue.ParseMessageID(source)
		isOwn := parseErr == nil && own[id.Segment]
		if isOwn || !b.owns(t) || !kind.includesRetries {
			return isOwn, nil
		}
		// A retry that has been removed leaves its results in the backfill's own topic.
		if _, known := strangers[name]; !known {
			strangers[name], err = b.isStranger(ctx, name)
		}
		return !strangers[name], err
	}, nil
}

// isStranger reports whether a topic exists, and is neither the backfill's nor that of a retry.
func (b *Backfill) isStranger(ctx context.Context, name string) (bool, error) {
	t, err := b.client.GetTopic(ctx, name)
	switch {
	case errors.Is(err, client.ErrTopicNotFound):
		return false, nil
	case queue.Is(err, queue.KindDenied), queue.Is(err, queue.KindInvalid):
		return true, nil
	case err != nil:
		return false, err
	}
	return t.ID != b.topic.ID && jobqueue.MarkOf(t).RetryOf == "", nil
}

// readTopic reads one segment after another, up to where each ended at the start. A client.Reader would interleave them
// differently in each run.
func readTopic(ctx context.Context, c *client.Client, topic string) iter.Seq2[*client.Received, error] {
	return func(yield func(*client.Received, error) bool) {
		segments, err := listSegments(ctx, c, topic)
		if err != nil {
			yield(nil, err)
			return
		}
		for _, segment := range segments {
			for offset := segment.FirstOffset; offset < segment.NextOffset; {
				records, err := c.ReadRecords(ctx, topic, client.RecordsOptions{Segment: segment.ID, Offset: offset, Limit: queue.MaxPageSize})
				if err == nil && records.NextOffset <= offset {
					err = &queue.Error{Op: "read records", Subject: topic, Kind: queue.KindUnavailable, Message: "a segment has become shorter"}
				}
				if err != nil {
					yield(nil, err)
					return
				}
				for _, m := range records.Messages {
					if !yield(m, m.Err) || m.Err != nil {
						return
					}
				}
				offset = records.NextOffset
			}
		}
	}
}
