// Package jobqueue finds and deletes the topics that a job queue has created, with only the HTTP API.
package jobqueue

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
)

// MarkOf returns the mark of t if that is its own. A link shows the attributes of its target.
func MarkOf(t *client.Topic) record.JobQueueMark {
	if t.Fork != nil || t.Link != nil {
		return record.JobQueueMark{}
	}
	return record.ParseJobQueueMark(t.ID, t.Config.Attributes)
}

// OwnTopics returns the companions that a queue has created and that have its name with their suffix, followed by jobs. The name
// matters, because a copy that was restored beside a queue has the same mark.
func OwnTopics(ctx context.Context, c *client.Client, jobs *client.Topic) (own []*client.Topic, _ error) {
	for _, companion := range jobqueue.Companions() {
		t, err := c.GetTopic(ctx, jobs.Name+companion.Suffix)
		if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
			return nil, err
		}
		if err == nil && MarkOf(jobs).Owns(MarkOf(t)) {
			own = append(own, t)
		}
	}
	return append(own, jobs), nil
}

// Delete deletes the topics of OwnTopics, and returns their names. The jobs' topic proves which the others are, so it is deleted
// last, and an interrupted call can be repeated.
func Delete(ctx context.Context, c *client.Client, jobs *client.Topic) (names []string, _ error) {
	own, err := OwnTopics(ctx, c, jobs)
	if err != nil {
		return nil, err
	}
	for _, t := range own {
		if err := c.DeleteTopic(ctx, t.Name); err != nil && !errors.Is(err, client.ErrTopicNotFound) {
			return nil, err
		}
		names = append(names, t.Name)
	}
	return names, nil
}
