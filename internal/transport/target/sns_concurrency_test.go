package target

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestSNSConcurrencyFollowsTheBacklog(t *testing.T) {
	const oneASecond = `{"maxReceivesPerSecond":1}`
	for name, c := range map[string]struct {
		policy, topicPolicy string
		set, messages       int
		// perSecond is how many requests an endpoint gets if each takes a second.
		perSecond int
	}{
		"default":            {messages: 110, perSecond: 100},
		"raised":             {set: 105, messages: 110, perSecond: 105},
		"the stored default": {set: 10, messages: 30, perSecond: 10},
		"throttle":           {policy: `{"throttlePolicy":` + oneASecond + `}`, set: 1000, messages: 40, perSecond: 1},
		"topic's throttle":   {topicPolicy: `{"http":{"defaultThrottlePolicy":` + oneASecond + `}}`, messages: 40, perSecond: 1},
	} {
		t.Run(name, func(t *testing.T) {
			simulateSNS(t, func(f *snsFixture) {
				topic := *f.Topic(snsTopic).Topic
				topic.Config.SNS = &record.SNSTopic{Attributes: map[string]string{"DeliveryPolicy": c.topicPolicy}}
				f.PutRecord(&topic)
				e := f.subscribeHTTP(200, record.SNSSubscription{RawMessageDelivery: true, DeliveryPolicy: c.policy})
				e.latency = time.Second
				f.Must(f.confirm(f.Process))
				if c.set != 0 {
					f.Must(f.Triggers.Put(f.ctx, snsTopic, "h", trigger.Config{Concurrency: c.set}))
				}
				f.want("concurrency for older programs", f.Topic(snsTopic).Subscriptions["h"].Trigger.Concurrency, 10)
				f.publish(slices.Repeat([]string{"m"}, c.messages)...)
				f.want("error", f.dispatch("h").LastError, "")
				seconds := make([]int, c.messages)
				for i := range seconds {
					seconds[i] = i / c.perSecond
				}
				f.want("times", e.seconds, seconds)
			})
		})
	}
}
