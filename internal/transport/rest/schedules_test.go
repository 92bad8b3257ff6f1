package rest_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

type scheduleFakes struct{}

func (scheduleFakes) Put(_ context.Context, _, name string, when record.Timing, message record.ScheduledMessage) (*record.Schedule, bool, error) {
	if when == (record.Timing{}) {
		return nil, false, queue.Invalid("cron", nil, "is required")
	}
	return &record.Schedule{Name: name, Timing: when, Message: message, Created: now, Next: now}, true, nil
}

func (scheduleFakes) Get(context.Context, string, string) (*record.Schedule, error) {
	return &record.Schedule{Name: "daily", Created: now, Last: now, Error: "sealed"}, nil
}

func (scheduleFakes) List(context.Context, string, string, int) ([]*record.Schedule, string, error) {
	return []*record.Schedule{{Name: "daily", Created: now}}, "daily", nil
}

func (scheduleFakes) Delete(context.Context, string, string) error { return nil }

func TestScheduleRequests(t *testing.T) {
	for _, c := range []struct{ method, path, body, field string }{
		{"GET", "", "", ""},
		{"GET", "/daily", "", ""},
		{"DELETE", "/daily", "", ""},
		{"PUT", "/daily", `{"interval":60,"message":{"key_base64":"/w==","body_base64":"/w==","ttl":5,"headers":{"a":"b"}}}`, ""},
		{"PUT", "/daily", `{"interval":0}`, "interval"},
		{"PUT", "/daily", `{"interval":60,"message":{"ttl":0}}`, "message.ttl"},
		{"PUT", "/daily", `{"interval":60,"message":{"delay":1}}`, "message.delay"},
	} {
		got := newAPI().do(t, c.method, "/v1/topics/orders/schedules"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.fault().Details.Field != c.field) {
			t.Errorf("%s %s %s: %d %s", c.method, c.path, c.body, got.StatusCode, got.body)
		}
	}
}
