package rest_test

import (
	"testing"
)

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
		got := newPopulatedAPI(t).do(t, c.method, "/v1/topics/orders/schedules"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.apiError().Details.Field != c.field) {
			t.Errorf("%s %s %s: %d %s", c.method, c.path, c.body, got.StatusCode, got.body)
		}
	}
}
