package leader

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const (
	month = 730 * time.Hour
	// The bodies by which the handler recognizes messages.
	delayedBody, scheduledBody = "a delayed message", "a scheduled message"
)

// result is what a run has measured over two hours, which is the lifetime of the leader's instance.
type result struct {
	longestTick       time.Duration
	leader, compactor float64 // dollars a month
	// The times by which the last topics' trigger and schedule were late, and after which their stuck queue was reported.
	triggerLate, scheduleLate, stuckAfter time.Duration
}

// sightings holds when each text was first seen in a log line or an event.
type sightings struct {
	mu    sync.Mutex // guards first
	first map[string]time.Time
}

func (s *sightings) Write(text []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range []string{delayedBody, scheduledBody, "z-stuck"} {
		if bytes.Contains(text, []byte(name)) && s.first[name].IsZero() {
			s.first[name] = time.Now()
		}
	}
	return len(text), nil
}

func (s *sightings) since(t *testing.T, name string, due time.Time) time.Duration {
	t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.first[name].Before(due) {
		t.Errorf("%q was seen early or never", name)
	}
	return s.first[name].Sub(due).Round(10 * time.Millisecond)
}

// simulate runs an account whose queues have each had a delayed message. Ten of them get a message a minute.
func simulate(t *testing.T, queues int) (r result) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		must := func(_ any, err error) {
			if err != nil && t.Context().Err() == nil {
				t.Error(err)
			}
		}
		seen := &sightings{first: make(map[string]time.Time)}
		a := lambdasim.New(t, lambdasim.Config{Seed: 1, Log: seen, Handler: func(event []byte) []byte {
			_, _ = seen.Write(event)
			return nil
		}})
		ctx, admin, native := t.Context(), a.Admin().SQS(), a.Admin().Native()
		time.Sleep(2 * time.Minute)
		url := func(i int) *string { return lambdasim.QueueURL(fmt.Sprintf("q%06d", i)) }
		drain := func(i int) {
			got, err := admin.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: url(i)})
			must(nil, err)
			if err == nil && len(got.Messages) > 0 {
				must(admin.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url(i), ReceiptHandle: got.Messages[0].ReceiptHandle}))
			}
		}
		for i := range queues {
			must(admin.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new(fmt.Sprintf("q%06d", i))}))
			must(admin.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: url(i), MessageBody: new("x"), DelaySeconds: 1}))
		}
		time.Sleep(2 * time.Second)
		for i := range queues {
			drain(i)
		}
		for _, name := range []string{"z-delayed", "z-scheduled", "z-stuck"} {
			must(native.CreateTopic(ctx, name, client.TopicConfig{Delays: new(wire.DelaysAllowed)}))
			must(native.CreateSubscription(ctx, name, "s", client.SubscriptionConfig{}))
			if name != "z-stuck" {
				must(native.SetTrigger(ctx, name, "s", client.TriggerConfig{Lambda: "handler"}))
			}
		}
		time.Sleep(5 * time.Hour) // the compactor drops and deletes those messages
		for i := range 10 {
			a.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(time.Minute) {
					must(admin.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: url(i), MessageBody: new("x")}))
					drain(i)
				}
			})
		}
		time.Sleep(3 * time.Hour)

		a.ResetUsage()
		began := time.Now()
		var busy time.Duration
		for range 2 * 60 * 6 { // a tick that spans two samples counts in both
			time.Sleep(10 * time.Second)
			total := a.Usage().Functions[lambdasim.Leader].Duration
			r.longestTick, busy = max(r.longestTick, total-busy), total
		}
		usage := a.Usage()
		for item, dollars := range usage.Bill {
			dollars *= float64(month) / float64(time.Since(began))
			switch function, _, _ := strings.Cut(item, " "); function {
			case lambdasim.Leader, "logs":
				r.leader += dollars
			case lambdasim.Compactor:
				r.compactor += dollars
			}
		}

		began = time.Now()
		remote := a.Remote().Native()
		must(remote.Produce(ctx, "z-stuck", []client.Message{{}}, client.Guard{}))
		must(remote.Produce(ctx, "z-delayed", []client.Message{{Body: []byte(delayedBody), Delay: new(5 * time.Minute)}}, client.Guard{}))
		must(remote.SetSchedule(ctx, "z-scheduled", "s", client.ScheduleConfig{Interval: new(600.0), Message: wire.ScheduledMessage{Body: wire.Text(scheduledBody)}}))
		time.Sleep(25 * time.Minute)
		r.triggerLate = seen.since(t, delayedBody, began.Add(5*time.Minute))
		r.scheduleLate = seen.since(t, scheduledBody, began.Add(10*time.Minute))
		r.stuckAfter = seen.since(t, "z-stuck", began)
		for name, f := range a.Usage().Functions {
			if len(f.Errors) > 0 {
				t.Errorf("%d runs of %s failed, the first with %v", len(f.Errors), name, f.Errors[0])
			}
		}
	})
	t.Logf("%d queues: longest tick %v; leader $%.2f and compactor $%.2f a month; trigger %v and schedule %v late; stuck queue after %v",
		queues, r.longestTick.Round(time.Millisecond), r.leader, r.compactor, r.triggerLate, r.scheduleLate, r.stuckAfter)
	return r
}

func TestTenThousandQueues(t *testing.T) {
	few, many := simulate(t, 10), simulate(t, 10_000)
	if many.longestTick > 5*time.Second || many.leader+many.compactor > 2 {
		t.Error("want ticks of at most 5 s, and at most $2 a month")
	}
	if many.triggerLate > few.triggerLate+time.Second || many.scheduleLate > time.Minute+time.Second {
		t.Error("want the trigger as timely as with ten queues, and the schedule in the next tick")
	}
	if many.stuckAfter > 20*time.Minute {
		t.Error("want the stuck queue reported within 20 minutes")
	}
}
