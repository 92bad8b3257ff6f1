package sqsapi_test

import (
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

func TestReceiveObeysRateLimits(t *testing.T) {
	const (
		total    = `"rate_limit":{"deliveries":1,"period":10,"burst":3}`
		perGroup = `"rate_limit_per_key":{"deliveries":1,"period":100}`
	)
	for name, row := range map[string]struct {
		limits string
		want   map[int]int // the number of messages, by the second of the simulated clock in which they arrive
	}{
		"total":     {total, map[int]int{0: 3, 10: 1, 20: 1, 30: 1}},
		"per group": {perGroup, map[int]int{0: 4, 100: 1, 200: 1}},
		"both":      {total + "," + perGroup, map[int]int{0: 3, 10: 1, 110: 1, 210: 1}},
	} {
		for _, queueName := range []string{"q", "q.fifo"} {
			t.Run(name+"/"+queueName, func(t *testing.T) {
				simulate(t, func(f *fixture) {
					q := f.create(queueName)
					f.native("PATCH", queueName+"/subscriptions/sqs", "{"+row.limits+"}")
					// These actions must keep the limits.
					f.create(queueName)
					f.wantEqual(f.setAttribute(q, "VisibilityTimeout", "5"), "")
					must(f.PurgeQueue(f.Context(), &sqs.PurgeQueueInput{QueueUrl: q}))
					time.Sleep(time.Minute)

					f.send(q, "b/1", "c/1", "d/1") // a standard queue would let these groups go first anyway
					f.send(q, "a/1", "a/2", "a/3")
					got, order := map[int]int{}, ""
					for start := time.Now(); time.Since(start) < 4*time.Minute; {
						for _, m := range f.receive(q, 10, func(in *sqs.ReceiveMessageInput) { in.WaitTimeSeconds = 7 }) {
							got[int(time.Since(start).Seconds())]++
							if m.Attributes["MessageGroupId"] == "a" {
								order += *m.Body + " "
							}
							f.wantEqual(m.Attributes["ApproximateReceiveCount"], "1")
							f.wantEqual(f.delete(q, m), "")
						}
					}
					f.wantEqual(got, row.want)
					f.wantEqual(order, "a/1 a/2 a/3 ")
				})
			})
		}
	}
}
