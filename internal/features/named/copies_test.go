package named_test

import (
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestNameHeaderSurvivesAnEditIfThereIsRoom(t *testing.T) {
	full := map[string]string{}
	for i := range queue.MaxHeaders {
		full[strconv.Itoa(i)] = "v"
	}
	run(t, withWindow(0), func(f *fixture) {
		ctx, m := f.t.Context(), job("body", day)
		wantHeaders := func(want map[string]string) {
			f.t.Helper()
			if got, err := f.Named.Get(ctx, topic, name, nil, nil); err != nil || !maps.Equal(got.Headers, want) {
				f.t.Errorf("got the headers %v, %v; want %v", got.Headers, err, want)
			}
		}
		m.Headers = map[string]string{queue.HeaderName: "copied from another message"}
		id := *f.replace(m, false).Delayed
		wantHeaders(map[string]string{queue.HeaderName: name})
		f.Must(f.Delay.Edit(ctx, topic, id, delay.Edit{Headers: &map[string]string{"a": "b"}}))
		wantHeaders(map[string]string{"a": "b", queue.HeaderName: name})
		f.Must(f.Delay.Edit(ctx, topic, id, delay.Edit{Headers: &full}))
		wantHeaders(full)
		m.Headers = full
		f.replace(m, true)
		wantHeaders(full)
	})
}

func TestSentCopiesOfReplacementsAreStoredOnce(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Minute} {
		run(t, withWindow(time.Hour), func(f *fixture) {
			withHeader := func(body, value string) produce.Message {
				m := job(body, delay)
				m.Headers = map[string]string{queue.HeaderName: value}
				return m
			}
			messages := []produce.Message{job("original", delay), withHeader("v1", name), withHeader("v2", name), withHeader("duplicate", "other")}
			for range 2 {
				f.Must(f.TrySend(produce.Request{Topic: topic, Messages: messages, Idempotency: produce.Idempotency{ProducerID: "p", Sequence: 1}}))
			}
			f.wantDelivered("original", "v1", "v2")
		})
	}
}
