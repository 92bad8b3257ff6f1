package flood_test

import (
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sns"
	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

const (
	snsLoad   = "-api sns -size 1000 -calm 2s "
	steadySNS = snsLoad + "-ramp 0s "
)

// wantFannedOut is wantAllDelivered, and also requires that no dispatcher has failed.
func wantFannedOut(t *testing.T, r *lambdasim.Result) {
	t.Helper()
	wantAllDelivered(t, r)
	for _, name := range []string{lambdasim.Consume, lambdasim.FanOut} {
		if errs := r.Functions[name].Errors; len(errs) > 0 {
			t.Errorf("%s returned %v", name, errs)
		}
	}
}

func TestTopicsThatShareQueuesDoNotCancelEachOther_Smoke(t *testing.T) {
	eachVariant(t, func(t *testing.T, v variant) {
		for _, kind := range []string{"", "-ordered -keys 1000"} {
			r := v.simulate(t, snsLoad+"-topics 20 -queues 5 -rate 50 -workers 2 -duration 15s %s", kind)
			wantFannedOut(t, r)
			if p99, limit := r.From(0).Deliveries.Percentile(99), targets.AtMost(time.Second); p99 > limit {
				t.Errorf("the p99 from a publish to a worker is %v, want at most %v", p99, limit)
			}
		}
	})
}

func TestOneTopicDeliversFiveHundredEnvelopesToTenQueues(t *testing.T) {
	const rate = 500
	eachVariant(t, func(t *testing.T, v variant) {
		r := v.simulate(t, snsLoad+"-queues 10 -envelopes -rate %d -duration 25s", rate)
		wantFannedOut(t, r)
		if behind := r.From(20 * time.Second).Unforwarded; behind > 3*rate {
			t.Errorf("the queues are %d messages behind, want at most three seconds' worth", behind)
		}
	})
}

func TestFanOutReturnsToTheSmallFunctionAfterABurst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := lambdasim.New(t, lambdasim.Config{Seed: seed.Value(t), Lean: true})
		ctx, topics, arn := t.Context(), a.Admin().SNS(), lambdasim.ARN("sns", "topic")
		must := func(_ any, err error) {
			if err != nil {
				t.Fatal(err)
			}
		}
		must(a.Admin().SQS().CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("queue")}))
		must(topics.CreateTopic(ctx, &sns.CreateTopicInput{Name: new("topic")}))
		must(topics.Subscribe(ctx, &sns.SubscribeInput{TopicArn: arn, Protocol: new("sqs"), Endpoint: lambdasim.ARN("sqs", "queue")}))
		// publish returns the running times of consume and fanout.
		publish := func(rate, seconds int) (small, large time.Duration) {
			a.ResetUsage()
			for range rate * seconds {
				must(topics.Publish(ctx, &sns.PublishInput{TopicArn: arn, Message: new("text")}))
				time.Sleep(time.Second / time.Duration(rate))
			}
			used := a.Usage().Functions
			return used[lambdasim.Consume].Duration, used[lambdasim.FanOut].Duration
		}
		publish(100, 4)
		if small, large := publish(100, 1); small != 0 || large != time.Second {
			t.Errorf("in a second of the burst, consume ran for %v and fanout for %v", small, large)
		}
		publish(5, 11) // often enough to keep a dispatcher running
		if small, large := publish(5, 1); small == 0 || large != 0 {
			t.Errorf("in a second after the burst, consume ran for %v and fanout for %v", small, large)
		}
	})
}

func TestFunctionsDoNotGrowWithSubscribers(t *testing.T) {
	for _, envelopes := range []bool{false, true} {
		for _, queues := range []int{10, 100} {
			r := variant("-lean").simulate(t, steadySNS+"-queues %d -envelopes=%t -rate 10 -duration 12s", queues, envelopes)
			wantFannedOut(t, r)
			dispatching := r.Functions[lambdasim.Consume].Duration + r.Functions[lambdasim.FanOut].Duration
			if mean := dispatching.Seconds() / r.Elapsed().Seconds(); mean > 1.5 || r.PeakFunctions > 10 {
				t.Errorf("%d queues: %.1f dispatchers on average and %d functions at most, want one dispatcher and the publishers", queues, mean, r.PeakFunctions)
			}
			if behind := r.From(6 * time.Second).Unforwarded; behind > 20 || r.Table.Throttles > 0 {
				t.Errorf("%d queues: %d messages behind and %d requests throttled, want at most two seconds' worth and none", queues, behind, r.Table.Throttles)
			}
		}
	}
}

func TestQuotaOfANewAccountSufficesForFanOut(t *testing.T) {
	for _, envelopes := range []bool{false, true} {
		r := variant("-lean").simulate(t, steadySNS+"-quota 10 -queues 10 -envelopes=%t -rate 20 -duration 20s", envelopes)
		wantFannedOut(t, r)
		if behind := r.From(0).Unforwarded; behind > 40 {
			t.Errorf("%d messages behind, want at most two seconds' worth", behind)
		}
	}
}

func TestQuotaRejectsPublishesButLosesNoMessage(t *testing.T) {
	r := variant("-lean").simulate(t, steadySNS+"-quota 1 -queues 2 -rate 200 -duration 1s")
	if r.Failed == 0 || r.Failed == r.Offered || r.PeakFunctions != 1 || r.Undelivered+r.Duplicates != 0 {
		t.Error("want one function, some failed publishes, and all others delivered once")
	}
}
