package jobqueue_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A retried job has its first ID in a header. That must not seem to be the ID of a job in another topic.
func TestFirstIDStaysWithItsJob(t *testing.T) {
	const next = "next"
	for name, passOn := range map[string]func(*fixture){
		"forward": func(f *fixture) {
			f.Must(f.Triggers.Put(f.t.Context(), f.name, workers, trigger.Config{Topic: next}))
			f.Must(f.Triggers.Dispatch(f.t.Context(), trigger.Event{TopicID: f.Topic(f.name).ID(), Topic: f.name}))
		},
		"redrive": func(f *fixture) {
			f.want("reject", f.reject(f.claim(1)[0].Receipt), "ok")
			f.Must(f.Redrive.Start(f.t.Context(), f.name+wire.DeadLettersSuffix, record.RedriveConfig{To: next}))
			f.Must(f.Redrive.Run(f.t.Context()))
		},
		"result of the next step": func(f *fixture) {
			f.want("the first step", f.succeed(f.claim(1)[0].Receipt), "ok")
			f.name += wire.ResultsSuffix
			f.Subscribe(f.name, workers, topics.SubscriptionConfig{ResultTopic: next})
			f.want("the second step", f.succeed(f.claim(1)[0].Receipt), "ok")
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, settings{Ordering: new("key")}, func(f *fixture) {
				f.CreateTopic(next, topics.Config{})
				f.Subscribe(next, workers, topics.SubscriptionConfig{})
				id := f.submit(1, "k")[0]
				f.want("reject", f.reject(f.claim(1)[0].Receipt), "ok")
				f.Must(f.Redrive.RetryJob(f.t.Context(), f.name, id))
				passOn(f)
				f.name = next
				got, _ := f.claim(1)[0].Headers.Get(queue.HeaderJobID)
				f.want("the header", got, "")
			})
		})
	}
}
