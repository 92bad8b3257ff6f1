package jobqueue_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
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

// jobIDs returns the ID that each message's reader sees, by the message's body.
func jobIDs(messages []wire.Delivered) map[string]string {
	ids := make(map[string]string)
	for _, m := range messages {
		ids[string(m.Body)] = cmp.Or(m.Headers.Map()[queue.HeaderJobID], m.ID.String())
	}
	return ids
}

func (f *fixture) collect(suffix string) []wire.Delivered {
	f.Subscribe(f.name+suffix, "collect", topics.SubscriptionConfig{})
	return f.messagesOf(f.Claim(f.name+suffix, "collect", 100))
}

func TestJobKeepsTheIDOfItsSend(t *testing.T) {
	for name, delay := range map[string]time.Duration{"at once": 0, "delayed": time.Hour} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				jobs, want := make([]produce.Message, 12), make(map[string]string)
				for i := range jobs {
					copied := map[string]string{queue.HeaderJobID: "bvavdzdnpgchh8df-99"}
					jobs[i] = produce.Message{Key: fmt.Append(nil, i%5), Body: fmt.Append(nil, i), Headers: copied, Delay: delay, HasDelay: delay > 0}
				}
				ids := f.send(jobs...)
				for i, id := range ids {
					want[fmt.Sprint(i)] = id
				}
				f.cancel(ids[3]) // that and the split cut the batch into runs
				delete(want, "3")
				f.Must(f.Scale.Split(f.t.Context(), scale.SplitRequest{Topic: f.name, Segment: f.Topic(f.name).Open[0].ID}))
				f.Advance(time.Hour)

				for round := range 2 {
					var claimed []wire.Delivered
					for got := f.claim(2); len(got) > 0; got = f.claim(2) {
						claimed = append(claimed, got...)
					}
					f.want("the handlers' IDs", jobIDs(claimed), want)
					page, err := f.Backlog.ListPending(f.t.Context(), backlog.PendingQuery{Topic: f.name, Subscription: workers, Limit: 100})
					f.Must(err)
					var listed []string
					for _, m := range page.Messages {
						listed = append(listed, cmp.Or(m.JobID, m.ID.String()))
					}
					f.want("the listed IDs", sorted(listed), slices.Sorted(maps.Values(want)))
					for _, job := range claimed {
						f.want("the report", f.report(job.Receipt, fmt.Sprint(round)), "ok")
						f.failAndRetry(want[string(job.Body)], job)
					}
				}
				f.want("the dead letters' IDs", jobIDs(f.collect(wire.DeadLettersSuffix)), want)
				f.want("the progress of a retried job", string(f.job(ids[0]).Progress), "1")
				for _, job := range f.claim(100) {
					f.want("the checkpoint", progressOf([]wire.Delivered{job}), "[1]")
					f.want("the ack", codes(f.Results.Ack(f.t.Context(), f.name, workers, []result.Result{{Receipt: job.Receipt, Body: job.Body}})), "ok")
				}
				f.want("the results' IDs", jobIDs(f.collect(wire.ResultsSuffix)), want)
			})
		})
	}
}
