package api

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// Each message of a batch may have a different delay, even in the idempotent requests of the SDK's Producer.
func TestProducerBatchWithDifferentDelays(t *testing.T) {
	s := startServer(t)
	s.must("PUT", "/v1/topics/later", map[string]any{"default_delay": 1, "max_delay": 2000}, nil)
	c, err := client.New(s.url, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := client.NewProducer(c, "later", client.ProducerOptions{Linger: 200 * time.Millisecond, Lanes: 1})
	if err != nil {
		t.Fatal(err)
	}
	const messages = 500
	for i := range messages {
		delay := time.Duration(i+1000) * time.Second
		if _, err := p.Send(t.Context(), client.Message{Body: []byte(secretPayload), Delay: &delay}); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.Close(wait.Context(t)); err != nil {
		t.Error(err)
	}
	var st wire.Topic
	s.must("GET", "/v1/topics/later", nil, &st)
	if st.Messages.Delayed != messages {
		t.Errorf("got %d delayed messages, want %d", st.Messages.Delayed, messages)
	}
}
