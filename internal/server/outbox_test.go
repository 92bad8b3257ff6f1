package server_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// holdingOutboxes holds all topics until it is released. It is never started.
type holdingOutboxes struct {
	recordingOutboxes
	released atomic.Bool
}

func (o *holdingOutboxes) Holds(*system.System, *catalog.Map) bool { return !o.released.Load() }

func TestExpectedOutboxesHoldPromotionBeforeTheyAreDrained(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		memory, outboxes, ok := newNetwork(t), new(holdingOutboxes), succeeds(t)
		p := &process{client: memory.client}
		p.Server = start(t, server.Options{Listener: memory.listen(), Config: server.Config{Prepare: server.ExpectOutboxes(outboxes, nil)}})
		if a := call(p.client, "PUT", p.URL()+"/v1/topics/t", strings.NewReader(`{"default_delay": 1}`)); a.status/100 != 2 {
			t.Fatalf("got %+v", a)
		}
		ok(connect(t, p).Produce(t.Context(), "t", []client.Message{{Body: []byte("reminder")}}, client.Guard{}))
		time.Sleep(10 * time.Second)
		wantStored(t, p, 0)
		outboxes.released.Store(true)
		time.Sleep(2 * time.Second) // nobody claims, so this is the leader's promotion
		wantStored(t, p, 1)
	})
}
