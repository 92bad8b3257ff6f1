package diagnose_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func (f *fixture) subscribeSNS(protocol, endpoint string) *record.Trigger {
	f.Must(f.Triggers.Put(f.T.Context(), f.topic, "worker", trigger.Config{SNS: record.SNSSubscription{Protocol: protocol, Endpoint: endpoint}}))
	return f.Topic(f.topic).Subscriptions["worker"].Trigger
}

func TestDroppedByTrigger(t *testing.T) {
	setup{topic: topics.Config{Retention: record.Retention{Age: time.Hour}}}.run(t, func(f *fixture) {
		f.CreateTopic("jobs", topics.Config{})
		f.Subscribe("jobs", record.SQSSubscription, topics.SubscriptionConfig{})
		id := f.subscribeSNS("sqs", "arn:aws:sqs:us-east-1:000000000000:jobs").ID
		setDrops := func(total uint64) {
			now := f.Triggers.Clock.Millis()
			state := &record.TriggerState{
				Trigger: id, Expires: now.Add(trigger.StateTTL), Drops: record.TriggerDrops{Messages: total, Last: now, Reason: `"jobs" is gone`},
			}
			f.Must(f.Records.Apply(f.T.Context(), meta.Put{Record: state, Version: meta.NewVersion(f.IDs)}))
		}
		setDrops(3)
		f.wantCause("error dropped 3", `"`+record.HiddenName+`" is gone`)
		f.Must(f.dismiss(wire.ProblemDropped))
		f.want()
		setDrops(5) // in the same millisecond as the dismissal
		f.want("error dropped 2")

		f.send("a")
		f.Advance(time.Hour)
		f.wantCause("error dropped 3", "had not finished. The subscription has dropped 2 messages")
		f.Must(f.Compact.Run(f.T.Context()))
		f.Advance(24 * time.Hour)
		f.want()
		setDrops(6)
		f.want("error dropped 1")

		f.Must(f.dismiss(wire.ProblemDropped))
		f.Advance(trigger.StateTTL)
		setDrops(6) // the count has expired, and has reached the same number again
		f.want("error dropped 6")
	})
}

func TestProblemsOfASubscriberNameNoQueueOutsideTheScope(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		const arn = "arn:aws:sqs:us-east-1:000000000000:secret"
		f.Must(f.Triggers.Put(f.T.Context(), f.topic, "worker", trigger.Config{SNS: record.SNSSubscription{
			Protocol: "sqs", Endpoint: arn, RedrivePolicy: `{"deadLetterTargetArn":"` + arn + `-dead"}`,
		}}))
		wantText := func(scope record.Scope, text string, want bool) {
			t.Helper()
			got := fmt.Sprint(diagnose.Problems(new(f.report(f.Process).Facts), f.topic, scope))
			if strings.Contains(got, text) != want {
				t.Errorf("problems contain %q: want %t, got %s", text, want, got)
			}
		}
		f.want("error trigger_failing 0", "warning dead_letter_unusable 0")
		wantText("orders", "Its messages will be dropped", true)
		wantText("orders", "secret", false)

		f.CreateTopic("secret-dead", topics.Config{DefaultDelay: time.Minute})
		f.Subscribe("secret-dead", record.SQSSubscription, topics.SubscriptionConfig{})
		f.PutRecord(&record.TriggerState{
			Trigger: f.Topic(f.topic).Subscriptions["worker"].Trigger.ID, Expires: f.Millis().Add(trigger.StateTTL),
			DeadLetters: record.TriggerDrops{Messages: 1, Last: f.Millis()},
		})
		wantText("orders", "will go to the dead-letter queue", true)
		wantText("orders", "secret", false)
		wantText("orders secret", "spillway redrive secret-dead", true) // the dead letter may still be delayed
		f.Advance(time.Hour)
		wantText("orders secret", "is empty", true)
		wantText("orders", "is empty", false)
	})
}

func TestUnconfirmed(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		pending := f.subscribeSNS("http", "http://127.0.0.1/hook")
		f.want("warning unconfirmed 0")
		f.Must(f.Topics.ConfirmTrigger(f.T.Context(), f.topic, "worker", pending))
		f.want()
	})
}

func TestSlowSNSSubscriberGetsAdviceThatItCanFollow(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.Must(f.Topics.ConfirmTrigger(f.T.Context(), f.topic, "worker", f.subscribeSNS("http", "http://127.0.0.1/")))
		f.traffic(2*time.Minute, 100, 10)
		f.wantCommand(wire.ProblemFallingBehind, "spillway trigger set "+f.topic+" worker --concurrency 200")

		config := f.Topic(f.topic).Subscriptions["worker"].Trigger.TriggerConfig
		config.SNS.DeliveryPolicy = `{"throttlePolicy":{"maxReceivesPerSecond":1}}`
		f.Must(f.Triggers.Put(f.T.Context(), f.topic, "worker", config))
		f.traffic(2*time.Minute, 100, 10)
		if action := f.want("info falling_behind 2160").Problems[0].Action; !strings.Contains(action, "maxReceivesPerSecond") {
			t.Errorf("the advice %q ignores the throttle", action)
		}
	})
}
