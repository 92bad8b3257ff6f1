// Command checkout is a Lambda function that takes an order and sends it to the topic orders, with a delay. An order can
// carry large attachments, so it is uploaded to the bucket and sent by reference.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/aws/aws-lambda-go/lambda"
	"github.com/aws/aws-sdk-go-v2/config"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/sigv4"
)

// withdrawalPeriod is how long an order waits before it is billed.
const withdrawalPeriod = 5 * time.Second

func main() {
	queue, err := connect()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	lambda.Start(func(ctx context.Context, order json.RawMessage) (delayedID string, _ error) {
		object, err := queue.UploadBytes(ctx, "orders", order)
		if err != nil {
			return "", err
		}
		reference := client.Reference{Object: object, Message: client.Message{Delay: new(withdrawalPeriod)}}
		sent, err := queue.Reference(ctx, "orders", []client.Reference{reference}, client.Guard{})
		if err != nil {
			return "", err
		}
		result := sent[0].Results[0]
		return result.Delayed.String(), result.Err // CancelDelayed takes this ID
	})
}

// connect returns a client that signs its requests with the function's role.
func connect() (*client.Client, error) {
	aws, err := config.LoadDefaultConfig(context.Background())
	if err != nil {
		return nil, err
	}
	signer, err := sigv4.New(aws.Credentials, sigv4.Options{Region: aws.Region})
	if err != nil {
		return nil, err
	}
	return client.New(os.Getenv("SPILLWAY_ENDPOINT"), client.Options{Signer: signer})
}
