package system_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestEffectsOfEachProfile(t *testing.T) {
	type effects struct {
		cachesWrites, waitsForCaches bool
		headProducers                int
	}
	want := map[string]effects{
		t.Name() + "/profile=embedded":    {cachesWrites: true, headProducers: 96},
		t.Name() + "/profile=postgresql":  {cachesWrites: true, waitsForCaches: true, headProducers: 64},
		t.Name() + "/profile=aws-process": {cachesWrites: true, waitsForCaches: true, headProducers: 32},
		t.Name() + "/profile=lambda":      {waitsForCaches: true, headProducers: 32},
	}
	testsys.EachProfile(t, func(t *testing.T) {
		testsys.Simulate(t, system.Deps{Profile: testsys.Profile(t)}, func(s *testsys.System) {
			objects := fault.NewPlan(fault.Options{})
			s.Restart(func(d *system.Deps) { d.Blob = fault.Blob(d.Blob, objects) })
			s.CreateTopic("orders", topics.Config{})
			s.Subscribe("orders", "billing", topics.SubscriptionConfig{})
			body := make([]byte, 20_000) // too large for a payload record, and random so that it does not compress
			s.Must(seed.Source(t).Read(body))
			s.Send("orders", produce.Message{Body: body})

			var got effects
			calls := len(objects.Calls())
			s.Claim("orders", "billing", 1)
			got.cachesWrites = len(objects.Calls()) == calls

			start := time.Now()
			s.Must(s.Topics.Truncate(s.T.Context(), "orders", topics.Start{Kind: topics.StartLatest}))
			got.waitsForCaches = time.Since(start) > 0

			s.Must(s.Records.Get(s.T.Context(), record.ActivityKey(s.Topic("orders").ID())))

			got.headProducers = producersAfterARoll(s)

			if got != want[t.Name()] {
				s.T.Errorf("got %+v, want %+v", got, want[t.Name()])
			}
		})
	})
}

// producersAfterARoll sends from new producers until the head has evicted some, and returns how many it has kept.
func producersAfterARoll(s *testsys.System) int {
	s.CreateTopic("events", topics.Config{})
	for i := 0; ; i++ {
		s.Must(s.Produce.Produce(s.T.Context(), produce.Request{
			Topic: "events", Messages: []produce.Message{{}}, Idempotency: produce.Idempotency{ProducerID: strconv.Itoa(i), Sequence: 1},
		}))
		head, _, err := meta.Fetch[*record.Head](s.T.Context(), s.Records, record.HeadKey(s.Topic("events").Open[0].ID))
		s.Must(err)
		if head.ProducersEvicted {
			return len(head.Producers)
		}
	}
}
