//go:build localstack

// Command jobs is a Lambda function that uses the Go SDK's wrapper. It logs each message, whose body says what to do with it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/aws/aws-lambda-go/lambda"
	"github.com/aws/aws-sdk-go-v2/credentials"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

func main() {
	role := credentials.NewStaticCredentialsProvider(os.Getenv("AWS_ACCESS_KEY_ID"), os.Getenv("AWS_SECRET_ACCESS_KEY"), os.Getenv("AWS_SESSION_TOKEN"))
	signer, err := sigv4.New(role, sigv4.Options{Region: os.Getenv("AWS_REGION")})
	if err != nil {
		panic(err)
	}
	c, err := client.New(os.Getenv("SPILLWAY_ENDPOINT"), client.Options{Signer: signer})
	if err != nil {
		panic(err)
	}
	handler, err := client.NewLambdaHandler(c, func(ctx context.Context, m *client.Received) error { return handle(ctx, c, m) }, client.TargetOptions{})
	if err != nil {
		panic(err)
	}
	lambda.Start(handler)
}

func handle(ctx context.Context, c *client.Client, m *client.Received) error {
	body := string(m.Body)
	slog.New(slog.NewJSONHandler(os.Stdout, nil)).Info("got", "at", time.Now().UnixMilli(), "body", body, "count", fmt.Sprint(m.Attempt))
	switch {
	case body == "retry" && m.Attempt == 1:
		return client.RetryAfter(time.Second, errors.New("not yet"))
	case body == "reject":
		return client.DeadLetter(errors.New("never"))
	case body == "hand off":
		return handOff(ctx, c, m)
	}
	return m.ExtendJob(ctx, time.Minute)
}

// handOff sends the job's reference to the topic TOPIC.handed.
func handOff(ctx context.Context, c *client.Client, m *client.Received) error {
	job, err := m.HandOff()
	if err != nil {
		return err
	}
	reference, err := json.Marshal(job)
	if err != nil {
		return err
	}
	results, err := c.Produce(ctx, m.Topic+".handed", []client.Message{{Body: reference}}, client.Guard{})
	if err != nil {
		return err
	}
	return results[0].Err
}
