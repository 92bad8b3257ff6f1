// Package latency works out how long a produce call and a message's way to its consumer take on AWS, by the
// times that are published of DynamoDB and S3, for the table in docs/internals/performance.md.
//
// Vocabulary: a scenario is one load on one set of stores; the model is the real use cases on stores in memory
// that have DynamoDB's and S3's times (tests/support/storetimes); a study is all scenarios of the table; a goal is a percentile
// that the project set itself.
//
// How: a scenario runs in a bubble of testing/synctest, so its time is simulated: it is no measurement of the
// machine, and one seed gives one result, to the nanosecond. Every produce call draws from a source of its own.
//
// Invariants: TestGoals holds for each goal whether it is met, so neither a gain nor a loss goes unnoticed.
//
// Non-goals: the network to the caller, API Gateway and Lambda (docs/internals/performance.md has what they are assumed to add), failures, and loads
// that one segment does not carry (tests/perf/flood).
package latency

//go:generate go test -count=1 -run ^TestTable$ . -update
