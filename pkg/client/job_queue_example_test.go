package client_test

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/client"
)

// This example submits a job, runs it and prints its result. Usually the worker is another program.
func ExampleClient_JobQueue() {
	url, stop := serve()
	defer stop()
	ctx := context.Background()
	c, err := client.New(url, client.Options{})
	if err != nil {
		panic(err)
	}
	defer c.Close()

	videos, err := c.JobQueue(ctx, "videos", client.JobQueueConfig{Subscription: client.SubscriptionConfig{MaxInFlightPerKey: new(2)}})
	if err != nil {
		panic(err)
	}
	job, err := videos.Submit(ctx, client.Message{Key: []byte("customer-7"), Body: []byte("talk.mp4")})
	if err != nil {
		panic(err)
	}
	status, err := videos.Job(job.ID).Status(ctx)
	if err != nil {
		panic(err)
	}
	fmt.Println(status.State, status.Phase)

	transcode := func(_ context.Context, m *client.Received) (any, error) {
		if err := m.Progress(map[string]int{"percent": 40}); err != nil {
			return nil, err
		}
		return map[string]int{"seconds": 12}, nil
	}
	worker, err := videos.Worker(transcode, client.ConsumerOptions{Parallelism: 4, Limit: 1})
	if err != nil {
		panic(err)
	}
	if err := worker.Run(ctx); err != nil {
		panic(err)
	}

	result, err := job.Result(ctx)
	if err != nil {
		panic(err)
	}
	fmt.Println(string(result.Body))
	// Output:
	// pending queued
	// {"seconds":12}
}
