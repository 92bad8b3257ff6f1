package rest_test

import (
	"context"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

type redriveFakes struct{}

func someRedrive(state record.RedriveState, cfg record.RedriveConfig) *record.Redrive {
	cfg.Subscription = "look"
	return &record.Redrive{ID: string(segmentA), RedriveConfig: cfg, State: state, Total: 10, Moved: 3, Unmatched: 2, Skipped: 1, Created: now, Modified: now}
}

func (redriveFakes) Start(_ context.Context, _ string, cfg record.RedriveConfig) (*record.Redrive, bool, error) {
	return someRedrive(record.RedriveRunning, cfg), cfg.Rate != 7, nil
}

func (redriveFakes) Get(context.Context, string, string) (*record.Redrive, error) {
	return someRedrive(record.RedriveDone, record.RedriveConfig{}), nil
}

func (redriveFakes) Cancel(context.Context, string, string) (*record.Redrive, error) {
	return someRedrive(record.RedriveCanceled, record.RedriveConfig{}), nil
}

func (redriveFakes) List(context.Context, string, string, int) ([]*record.Redrive, string, error) {
	return []*record.Redrive{someRedrive(record.RedriveFailed, record.RedriveConfig{})}, "more", nil
}

func TestRedriveRequests(t *testing.T) {
	const all = `"to":"x","filter":{"from":"2026-01-01T00:00:00.000Z","until":"2026-01-02T00:00:00.000Z","reason":"r","key_base64":"/w==","headers":{"a":["b"]}},"rate":7`
	for _, c := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"POST", "", "", 201, `"moved":3,"left":4,"unmatched":2,"skipped":1`},
		{"POST", "", `{"to":null}`, 201, `"running"`},
		{"POST", "", "{" + all + "}", 200, all},
		{"POST", "", `{"to":"a b"}`, 400, `"field":"to"`},
		{"POST", "", `{"subscription":"a b"}`, 400, `"field":"subscription"`},
		{"POST", "", `{"filter":{"cause":"x"}}`, 400, `cause`},
		{"GET", "", "", 200, `"next_cursor":"more"`},
		{"GET", "/" + string(segmentA), "", 200, `"left":0`},
		{"DELETE", "/" + string(segmentA), "", 200, `"canceled"`},
	} {
		got := newAPI().do(t, c.method, "/v1/topics/orders/redrive"+c.path, c.body)
		if got.StatusCode != c.status || !strings.Contains(string(got.body), c.want) {
			t.Errorf("%s %s %s: %d %s", c.method, c.path, c.body, got.StatusCode, got.body)
		}
	}
}
