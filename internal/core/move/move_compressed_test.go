package move_test

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// The messages fill two compressed blocks of one payload. They are copied whenever they leave a topic whose payloads
// expire, and otherwise keep pointing into that payload.
func TestMovedMessagesOfSeveralBlocksKeepTheirBodies(t *testing.T) {
	sent := make([]produce.Message, 10)
	for i := range sent {
		sent[i] = produce.Message{Key: []byte("k"), Body: bytes.Repeat([]byte{'a' + byte(i)}, batch.DefaultBlockBytes/5-100)}
	}
	for name, age := range map[string]time.Duration{"shared payload": 0, "copied payload": 24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			testsys.Simulate(t, system.Deps{Profile: system.Lambda()}, func(s *testsys.System) {
				claimAll := func(topic string, how consume.ReleaseOptions) {
					got := consumetest.Messages(s.T, s.Claim(topic, "sub", 2*len(sent)).Deliveries)
					if len(got) != len(sent) {
						s.T.Fatalf("%s: got %d messages, want %d", topic, len(got), len(sent))
					}
					for i, m := range got {
						if m.Body != string(sent[i].Body) {
							s.T.Errorf("%s: message %d has the body %.10q, want %.10q", topic, i, m.Body, sent[i].Body)
						}
					}
					errs, err := s.Consume.Release(s.T.Context(), topic, "sub", consumetest.Receipts(got), how)
					s.Must(errors.Join(append(errs, err)...))
				}
				for _, topic := range []string{"a", "dead"} {
					s.CreateTopic(topic, topics.Config{Retention: topics.Retention{Age: age}})
				}
				s.Subscribe("a", "sub", topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
				s.Subscribe("dead", "sub", topics.SubscriptionConfig{})
				s.Send("a", sent...)
				if keys := s.ObjectKeys(); len(keys) > 0 {
					s.T.Fatalf("got the objects %q, want only a compressed payload", keys)
				}

				claimAll("a", consume.ReleaseOptions{DeadLetter: true})
				claimAll("dead", consume.ReleaseOptions{HasDelay: true})
				s.Must(s.Redrive.Start(s.T.Context(), "dead", record.RedriveConfig{Subscription: "sub"}))
				s.Must(s.Redrive.Run(s.T.Context()))
				claimAll("a", consume.ReleaseOptions{})
			})
		})
	}
}
