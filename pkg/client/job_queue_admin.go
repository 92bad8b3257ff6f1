package client

import (
	"context"
	"net/http"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// CreateJobQueue creates a job queue, or the parts that it lacks, and needs the right admin. Nil fields of config take a job
// queue's defaults. It applies config to an existing queue as Client.JobQueue does.
func (c *Client) CreateJobQueue(ctx context.Context, name string, config wire.JobQueueConfig) (*wire.JobQueue, error) {
	out := new(wire.JobQueue)
	return out, c.onTopic(ctx, name, &request{
		op: "create job queue", method: http.MethodPut, path: topicPath(name) + "/job-queue", in: &config, out: out,
	})
}

// OpenJobQueue returns the names of an existing job queue's parts, and compares config with it, but changes nothing. It needs any right on
// the topic, and fails with ErrTopicNotFound if the queue does not exist. To submit or run jobs, use Client.JobQueue.
func (c *Client) OpenJobQueue(ctx context.Context, name string, config wire.JobQueueConfig) (*wire.JobQueue, error) {
	out := new(wire.JobQueue)
	return out, c.onTopic(ctx, name, &request{
		op: "open job queue", method: http.MethodPost, path: topicPath(name) + "/job-queue/open", in: &config, out: out,
	})
}

// GetJobQueue returns the state and the counts of a job queue.
func (c *Client) GetJobQueue(ctx context.Context, name string) (*wire.JobQueueStatus, error) {
	out := new(wire.JobQueueStatus)
	return out, c.onTopic(ctx, name, &request{
		op: "get job queue", method: http.MethodGet, path: topicPath(name) + "/job-queue", out: out,
	})
}
