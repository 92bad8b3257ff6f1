package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/schedule"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (s *server) putSchedule(c *requestContext, in *wire.ScheduleConfig) error {
	interval, err := seconds("interval", in.Interval, schedule.MinInterval, schedule.MaxInterval)
	if err != nil {
		return err
	}
	var m produce.Message
	msg := &in.Message
	if err := convertMessage(&wire.MessageIn{
		Key: msg.Key, KeyBase64: msg.KeyBase64, Body: msg.Body, BodyBase64: msg.BodyBase64, Headers: msg.Headers, TTL: msg.TTL,
	}, &m); err != nil {
		return withMessagePrefix(err)
	}
	put, created, err := s.sys.Schedules.Put(c.Context(), c.topic, c.PathValue("schedule"),
		record.Timing{
			Cron: in.Cron, Zone: in.Zone, Interval: deref(interval),
		}, record.ScheduledMessage{
			Key:  m.Key,
			Body: m.Body, Headers: m.Headers, TTL: m.TTL,
		})
	if err != nil {
		return withMessagePrefix(trimEntryPrefix(err, "messages"))
	}
	return s.writeJSON(c.w, statusOf(created), scheduleOf(c, put))
}

// withMessagePrefix qualifies the field in an error about a schedule's message with "message.".
func withMessagePrefix(err error) error {
	for _, field := range []string{"key", "key_base64", "body", "body_base64", "headers", "ttl"} {
		err = renameField(err, field, "message."+field)
	}
	return err
}

func (s *server) getSchedule(c *requestContext) error {
	found, err := s.sys.Schedules.Get(c.Context(), c.topic, c.PathValue("schedule"))
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, http.StatusOK, scheduleOf(c, found))
}

func (s *server) listSchedules(c *requestContext) error {
	page, next, err := s.sys.Schedules.List(c.Context(), c.topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.ScheduleList{Schedules: make([]wire.Schedule, len(page)), NextCursor: encodeCursor(next)}
	for i, found := range page {
		out.Schedules[i] = scheduleOf(c, found)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) deleteSchedule(c *requestContext) error {
	return c.noContent(s.sys.Schedules.Delete(c.Context(), c.topic, c.PathValue("schedule")))
}

func scheduleOf(c *requestContext, s *record.Schedule) wire.Schedule {
	out := wire.Schedule{
		Name: s.Name, Topic: c.topic, CreatedAt: wire.Time(s.Created), NextAt: wire.Time(s.Next),
		LastAt: wire.Time(s.Last), LastError: c.visible().RedactText(s.Error),
	}
	out.Suspended = schedule.IsSuspended(s)
	out.Cron, out.Zone = s.Timing.Cron, s.Timing.Zone
	if c.mayReadMessages() {
		out.Message.Headers = s.Message.Headers
		out.Message.Set(s.Message.Key, s.Message.Body)
	}
	if s.Timing.Interval != 0 {
		out.Interval = new(s.Timing.Interval.Seconds())
	}
	if s.Message.TTL != 0 {
		out.Message.TTL = new(s.Message.TTL.Seconds())
	}
	return out
}
