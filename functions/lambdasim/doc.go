// Package lambdasim models the Lambda stack in simulated time, for tests and for the command tools/flood. It is never
// deployed, and opens no socket. It is under functions/ so that it can import the functions' host.
//
// An [Account] runs the real host, with an instance for each concurrent invocation. Requests come from the real Go client
// and AWS's clients for SQS and SNS. [Run] puts a [Load] on an account, and checks what arrives. Tests give a load as the
// command's flags, so that the command can repeat it:
//
//	go run ./tools/flood -rate 5000 -batch 10 -producers 200 -keys 100000
//
// The model has:
//
//   - the account's quota of concurrent functions, cold starts and timeouts;
//   - the queue of asynchronous invocations, with its size limit, retries, backoff and [EventFaults];
//   - a trigger's function, which in asynchronous mode hands jobs of over 14.5 minutes to containers outside the quota, and whose
//     reserved concurrency can fall to 0;
//   - API Gateway's rate limit for each route;
//   - Parameter Store's default quota and page size, for the functions' reads of the grant records;
//   - CPU in proportion to a function's memory, with fixed costs for each kind of work (internal/aws/lambdacpu);
//   - the latencies, limits and conflicts of tests/support/storetimes, with DynamoDB's item sizes and physical partitions;
//   - outages of the handlers, and brownouts in which a store throttles nearly all writes;
//   - a bill for requests, function time and logs, which includes canceled transactions.
//
// It leaves out memory limits, S3's limits, IAM, other store failures (see tests/sim), how fast Lambda adds instances, that it reads a
// long queue of events more slowly, DynamoDB's burst capacity, and that DynamoDB splits busy partitions after a while.
// It also omits the driver's retries when it replaces a whole map of a cursor, or evicts a producer that has just appended.
// A seed fixes the load and the random streams, but not the order of goroutines, so two runs with one seed can differ.
package lambdasim
