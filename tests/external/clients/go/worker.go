package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/tests/external/clients/go/api"
)

const (
	subscription = "worker"
	wait         = 1.0 // seconds; the timeout of a call must be longer
)

func run(ctx context.Context, c *api.ClientWithResponses, topic string) error {
	if _, err := c.CreateTopicWithResponse(ctx, topic, api.TopicConfig{}); err != nil {
		return err
	}
	config := api.SubscriptionConfig{VisibilityTimeout: new(30.0)}
	if _, err := c.CreateSubscriptionWithResponse(ctx, topic, subscription, config); err != nil {
		return err
	}
	if err := produce(ctx, c, topic); err != nil {
		return err
	}
	for more := true; more; {
		var err error
		if more, err = work(ctx, c, topic); err != nil {
			return err
		}
	}
	_, err := c.GetTopicWithResponse(ctx, "missing")
	if failure, ok := errors.AsType[callError](err); ok && failure.why.Code == api.TopicNotFound {
		fmt.Println("missing: not there")
		return nil
	}
	return err
}

func produce(ctx context.Context, c *api.ClientWithResponses, topic string) error {
	messages := []api.MessageIn{
		{Key: new("c1"), Body: new("good"), Headers: &api.Headers{"kind": "new"}},
		{Key: new("c2"), Body: new("flaky"), Headers: &api.Headers{"kind": "old"}},
		{Body: new("refused"), Ttl: new(-1.0)},
	}
	resp, err := c.ProduceWithResponse(ctx, topic, nil, api.ProduceRequest{Messages: messages})
	if err != nil {
		return err
	}
	produced, err := resp.JSON200.AsProduceAnswer()
	if err != nil {
		return err
	}
	for i, result := range produced.Results {
		outcome := "produced"
		if e := result.Error; e != nil {
			outcome = fmt.Sprintf("%s %s", e.Code, *e.Details.Field)
		}
		fmt.Printf("%s: %s\n", *messages[i].Body, outcome)
	}
	return nil
}

// handle fails at the first delivery of a flaky message.
func handle(m *api.ClaimedMessage) error {
	if *m.Body == "flaky" && m.Attempt == 1 {
		return errors.New("try again")
	}
	return nil
}

// work handles the messages of one claim; more is false if there were none.
func work(ctx context.Context, c *api.ClientWithResponses, topic string) (more bool, err error) {
	claimed, err := c.ClaimWithResponse(ctx, topic, subscription, nil, api.ClaimRequest{MaxMessages: new(10), Wait: new(wait)})
	if err != nil || len(claimed.JSON200.Messages) == 0 {
		return false, err
	}
	var receipts []string
	for _, m := range claimed.JSON200.Messages {
		receipts = append(receipts, m.Receipt)
	}
	seconds := 60.0
	longer := api.ExtendRequest{Receipts: receipts, VisibilityTimeout: &seconds}
	if _, err := c.ExtendWithResponse(ctx, topic, subscription, longer); err != nil {
		return false, err
	}
	for _, m := range claimed.JSON200.Messages {
		outcome, err := settle(ctx, c, topic, &m)
		if err != nil {
			return false, err
		}
		fmt.Printf("%s %s %s %d: %s\n", *m.Key, (*m.Headers)["kind"], *m.Body, m.Attempt, outcome)
	}
	return true, nil
}

// settle handles a message, and acknowledges or releases it.
func settle(ctx context.Context, c *api.ClientWithResponses, topic string, m *api.ClaimedMessage) (outcome string, err error) {
	receipts := []string{m.Receipt}
	var settled *api.ReceiptsAnswer
	if failed := handle(m); failed != nil {
		outcome = "released"
		resp, err := c.ReleaseWithResponse(ctx, topic, subscription, api.ReleaseRequest{Receipts: receipts, Delay: new(0.0), Reason: new(failed.Error())})
		if err != nil {
			return "", err
		}
		settled = resp.JSON200
	} else {
		outcome = "acknowledged"
		resp, err := c.AckWithResponse(ctx, topic, subscription, api.ReceiptsRequest{Receipts: receipts})
		if err != nil {
			return "", err
		}
		settled = resp.JSON200
	}
	if e := settled.Results[0].Error; e != nil {
		return "", callError{*e}
	}
	return outcome, nil
}
