package grant

import (
	"slices"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// These grants take the exact name of a job queue. They have only the routes that the SDKs call, so that both fit into a role's
// inline policy for three queues.

// Submit allows opening a job queue, submitting jobs, looking up, canceling and retrying anyone's job, and reading results by their IDs.
func Submit() Grant {
	g := forRight(httpapi.RightProduce).only("openJobQueue", "produce", "createUploads", "submitReferences", "getJob", "cancelJob", "retryJob")
	// getMessage renews the URL of a large result.
	results := forRight(httpapi.RightRead).only("getResult", "getMessage").with("{topic}", "{topic}"+wire.ResultsSuffix)
	g.routes = slices.Concat(g.routes, results.routes)
	return g
}

// Work allows opening a job queue, and claiming and settling its jobs.
func Work() Grant {
	return forRight(httpapi.RightConsume).only("openJobQueue", "getSubscription", "claim", "ack", "release", "extend").
		with("{subscription}", wire.JobQueueSubscription)
}
