package compactor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/spillway-mq/spillway/functions/lambdasim"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

const month = 730 * time.Hour

// load is a number of SQS queues, of which the first active ones each get a message of 1 KB once in interval.
type load struct {
	queues, active int
	interval       time.Duration
	// measured is the length of the measurement. It is a multiple of the time between two retention passes.
	measured time.Duration
}

// monthlyPrices returns what the leader and the compactor cost under a load, in dollars a month.
func monthlyPrices(t *testing.T, l load) (leader, compactor float64) {
	faketime.Test(t, func(t *testing.T) {
		a, ctx := lambdasim.New(t, lambdasim.Config{Seed: 1}), t.Context()
		client := a.Admin().SQS()
		name := func(i int) string { return fmt.Sprint("queue-", i) }
		for i := range l.queues {
			if _, err := client.CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new(name(i))}); err != nil {
				t.Fatal(err)
			}
		}
		body := strings.Repeat("x", 1000)
		exchange := func(url *string) error {
			if _, err := client.SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: url, MessageBody: &body}); err != nil {
				return err
			}
			got, err := client.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: url})
			if err != nil || len(got.Messages) != 1 {
				return fmt.Errorf("received %+v: %w", got, err)
			}
			_, err = client.DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: url, ReceiptHandle: got.Messages[0].ReceiptHandle})
			return err
		}
		run := func(d time.Duration) {
			for i := range int(d/l.interval) * l.active {
				if err := exchange(lambdasim.QueueURL(name(i % l.active))); err != nil {
					t.Fatal(err)
				}
				time.Sleep(l.interval / time.Duration(l.active))
			}
		}
		run(4 * time.Hour) // until the first messages have been dropped
		a.ResetUsage()
		run(l.measured)

		usage := a.Usage()
		price := func(function string) (dollars float64) {
			used := usage.Functions[function]
			if len(used.Errors) > 0 {
				t.Errorf("%d runs of the %s failed: %v", len(used.Errors), function, used.Errors[0])
			}
			for item, amount := range usage.Bill {
				if strings.HasPrefix(item, function+" ") {
					dollars += amount * month.Hours() / l.measured.Hours()
				}
			}
			t.Logf("the %s costs $%.2f a month:\n%v", function, dollars, used.Calls)
			return dollars
		}
		leader, compactor = price(lambdasim.Leader), price(lambdasim.Compactor)
		// Those of the last hour must be replayable, and those of the last three may be left.
		st, err := a.Direct.Topics.Status(ctx, name(0))
		if perHour := uint64(time.Hour / l.interval); err != nil || st.Messages < perHour || st.Messages > 3*perHour+perHour/6+1 {
			t.Errorf("a queue stores %d messages, want those of one to three hours: %v", st.Messages, err)
		}
	})
	return leader, compactor
}

func TestPriceOfTenThousandQueuesWithTenActive_Slow(t *testing.T) {
	leader, compactor := monthlyPrices(t, load{queues: 10_000, active: 10, interval: time.Minute, measured: 25 * time.Hour})
	if leader+compactor > 2 {
		t.Errorf("the leader costs $%.2f and the compactor $%.2f a month, want at most $2 together", leader, compactor)
	}
}

func TestPriceOfAThousandQueuesWithTwoMessagesAnHour_Slow(t *testing.T) {
	_, compactor := monthlyPrices(t, load{queues: 1000, active: 1000, interval: 30 * time.Minute, measured: 5 * time.Hour})
	if compactor > 10 {
		t.Errorf("the compactor costs $%.2f a month, want at most $10", compactor)
	}
}
