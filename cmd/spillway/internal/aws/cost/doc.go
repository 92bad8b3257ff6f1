//go:generate go test -count=1 -run ^TestTable . -update

// Package cost estimates what a workload would cost on AWS, and compares it with SQS, SNS, Kinesis and MSK. It runs a
// sample of the workload through the real engine on in-memory stores, meters each function (internal/store/meter), and
// prices the usage. The real compactor then follows the sample under the topic's retention until nothing of it is stored.
//
// It counts API requests in units of 512 KB, DynamoDB units by stored item size (dynamometa.SizeOf) including the
// driver's extra requests, S3 requests by class, and stored bytes including deleted versions. Request latencies, which
// determine Lambda's price, and the size of an access log line are Assumptions. prices.go lists the prices with their
// sources.
//
// [Estimator.Of] prices the Lambda functions, whose requests run one after another. [Estimator.OfServer] prices one
// "serve --aws" process, whose requests overlap and share commits; scheduler.go runs them in simulated time.
// On the functions, polling.go simulates when the workers poll, which gives the size of their claims and their [Waiting].
// forward_timing.go does the same for the fan-out dispatcher, which gives the size of its steps.
// jobs.go runs the jobs of an asynchronous trigger in place of the workers, limits.go those under a limit per key, and job_queue.go
// those of a job queue.
// [Estimator.Advise] compares both with other services, for the command and for docs/reference/prices.md.
//
// A run is deterministic: it uses no real clock, randomness or network, so equal workloads produce equal bills. The
// model ignores free tiers, volume and commitment discounts, data transfer to other regions or the Internet, and
// retries.
package cost
