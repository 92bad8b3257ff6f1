package rest

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/schedule"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// Schedules manages schedules. *schedule.Service is one.
type Schedules interface {
	Put(ctx context.Context, topic, name string, when record.Timing, message record.ScheduledMessage) (_ *record.Schedule, created bool, _ error)
	Get(ctx context.Context, topic, name string) (*record.Schedule, error)
	List(ctx context.Context, topic, cursor string, limit int) (page []*record.Schedule, next string, _ error)
	Delete(ctx context.Context, topic, name string) error
}

func (s *server) putSchedule(c *call, in *wire.ScheduleConfig) error {
	interval, err := seconds("interval", in.Interval, schedule.MinInterval, schedule.MaxInterval)
	if err != nil {
		return err
	}
	var m produce.Message
	given := &in.Message
	if err := message(&wire.MessageIn{
		Key: given.Key, KeyBase64: given.KeyBase64, Body: given.Body, BodyBase64: given.BodyBase64, Headers: given.Headers, TTL: given.TTL,
	}, &m); err != nil {
		return inMessage(err)
	}
	put, created, err := s.Schedules.Put(c.Context(), c.topic, c.PathValue("schedule"),
		record.Timing{Cron: in.Cron, Zone: in.Zone, Interval: deref(interval)}, record.ScheduledMessage{Key: m.Key, Body: m.Body, Headers: m.Headers, TTL: m.TTL})
	if err != nil {
		return inMessage(withinEntry(err, "messages"))
	}
	return s.writeJSON(c.w, statusOf(created), scheduleOf(c, put))
}

// inMessage gives the fields of a schedule's message their whole names in an error.
func inMessage(err error) error {
	for _, field := range []string{"key", "key_base64", "body", "body_base64", "headers", "ttl"} {
		err = renameField(err, field, "message."+field)
	}
	return err
}

func (s *server) getSchedule(c *call) error {
	found, err := s.Schedules.Get(c.Context(), c.topic, c.PathValue("schedule"))
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, scheduleOf(c, found))
}

func (s *server) listSchedules(c *call) error {
	page, next, err := s.Schedules.List(c.Context(), c.topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.ScheduleList{Schedules: make([]wire.Schedule, len(page)), NextCursor: opaque(next)}
	for i, found := range page {
		out.Schedules[i] = scheduleOf(c, found)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) deleteSchedule(c *call) error {
	return c.noContent(s.Schedules.Delete(c.Context(), c.topic, c.PathValue("schedule")))
}

func scheduleOf(c *call, s *record.Schedule) wire.Schedule {
	out := wire.Schedule{
		Name: s.Name, Topic: c.topic, CreatedAt: wire.Time(s.Created), NextAt: wire.Time(s.Next), LastAt: wire.Time(s.Last), LastError: c.scope().RedactText(s.Error),
	}
	out.Suspended = schedule.IsSuspended(s)
	out.Cron, out.Zone, out.Message.Headers = s.Timing.Cron, s.Timing.Zone, s.Message.Headers
	out.Message.Set(s.Message.Key, s.Message.Body)
	if s.Timing.Interval != 0 {
		out.Interval = new(s.Timing.Interval.Seconds())
	}
	if s.Message.TTL != 0 {
		out.Message.TTL = new(s.Message.TTL.Seconds())
	}
	return out
}
