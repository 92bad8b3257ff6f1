package client

import (
	"context"
	"iter"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The API types of schedules.
type (
	// ScheduleConfig defines a message and the times at which it is appended.
	ScheduleConfig = wire.ScheduleConfig
	// ScheduledMessage is the message that a schedule appends.
	ScheduledMessage = wire.ScheduledMessage
	// Schedule is the status of a schedule.
	Schedule = wire.Schedule
)

// ErrScheduleNotFound is the error code for a schedule that does not exist.
const ErrScheduleNotFound = CodeError(queue.CodeScheduleNotFound)

// SetSchedule creates or replaces a schedule. If its timing stays the same, so does its next occurrence.
func (c *Client) SetSchedule(ctx context.Context, topic, name string, config ScheduleConfig) (*Schedule, error) {
	// Validate here, because encoding/json would silently replace invalid UTF-8.
	m := &config.Message
	if err := queue.ValidateHeaders("message.headers", m.Headers); err != nil {
		return nil, err
	}
	if m.KeyBase64 == "" && m.BodyBase64 == nil {
		m.Set([]byte(m.Key), m.Body)
	}
	out := new(Schedule)
	return out, c.onSchedule(ctx, topic, name, &request{op: "set schedule", method: http.MethodPut, in: &config, out: out})
}

// GetSchedule returns a schedule with its last and next occurrence.
func (c *Client) GetSchedule(ctx context.Context, topic, name string) (*Schedule, error) {
	out := new(Schedule)
	return out, c.onSchedule(ctx, topic, name, &request{op: "get schedule", method: http.MethodGet, out: out})
}

// DeleteSchedule deletes a schedule. The messages that it has appended are kept.
func (c *Client) DeleteSchedule(ctx context.Context, topic, name string) error {
	return c.onSchedule(ctx, topic, name, &request{op: "delete schedule", method: http.MethodDelete})
}

// ListSchedules iterates over a topic's schedules, sorted by name.
func (c *Client) ListSchedules(ctx context.Context, topic string) iter.Seq2[*Schedule, error] {
	return topicPages(ctx, c, topic, &request{op: "list schedules", path: topicPath(topic, "schedules")},
		func(page *wire.ScheduleList) ([]Schedule, string) { return page.Schedules, page.NextCursor })
}

func (c *Client) onSchedule(ctx context.Context, topic, name string, r *request) error {
	if err := queue.ValidateSubscriptionName("schedule", name); err != nil {
		return err
	}
	r.path = topicPath(topic, "schedules", name)
	return c.onTopic(ctx, topic, r)
}
