package app

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// IsJobID reports whether text is a message ID or a delayed ID.
func IsJobID(text string) bool {
	_, err := queue.ParseMessageID(text)
	return err == nil || IsDelayedID(text)
}

// IsDelayedID reports whether text is a delayed ID.
func IsDelayedID(text string) bool {
	_, err := queue.ParseDelayedID(text)
	return err == nil
}

// MessageOfJob returns the ID of the current message of a job that was submitted with a delay. The topic must be a job queue, and the job
// must have been due. flag names the ID in errors.
func (s *Connection) MessageOfJob(ctx context.Context, topic, flag, id string) (client.MessageID, error) {
	q, err := s.Client.ExistingJobQueue(ctx, topic)
	if errors.Is(err, client.ErrNotJobQueue) {
		err = exit.Usagef("%s: %s is a delayed ID, which outside a job queue identifies a message only until it is due", flag, id)
	}
	if err != nil {
		return client.MessageID{}, err
	}
	status, err := q.Job(id).Status(ctx)
	if err == nil && status.MessageID == "" {
		err = exit.Usagef("%s: job %s has no position, because it has never been due", flag, id)
	}
	if err != nil {
		return client.MessageID{}, err
	}
	return queue.ParseMessageID(status.MessageID)
}
