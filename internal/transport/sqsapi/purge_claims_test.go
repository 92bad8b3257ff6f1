package sqsapi_test

import (
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
)

func TestPurgeKeepsClaimsOnlyForNativeLimits(t *testing.T) {
	for _, shared := range []bool{false, true} {
		for limit, want := range map[string]int{"0": 1, "1": 0} {
			simulate(t, func(f *fixture) {
				q := f.create("q")
				f.native("PATCH", "q/subscriptions/sqs", `{"max_in_flight_per_key":`+limit+`}`)
				if shared {
					f.native("PUT", "q/subscriptions/other", "{}")
				}
				f.send(q, "a/1")
				must(f.SendMessage(f.Context(), &sqs.SendMessageInput{QueueUrl: q, MessageBody: new("later"), DelaySeconds: 600}))
				running := f.receive(q, 1)
				f.send(q, "b/1")
				must(f.PurgeQueue(f.Context(), &sqs.PurgeQueueInput{QueueUrl: q}))
				f.send(q, "a/2")
				f.wantEqual(len(f.receive(q, 10)), want)
				f.wantEqual(f.delete(q, running[0]), "")
				f.wantEqual(len(f.receive(q, 10)), 1-want)
				delayed, _, err := f.system.Delay.Count(f.Context(), "q", 10)
				f.wantEqual(must(delayed, err) == 1, shared)
			})
		}
	}
}
