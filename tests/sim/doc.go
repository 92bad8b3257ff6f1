// Package sim runs the real use cases on simulated stores, clocks and a network, all controlled by a seed, and compares what
// they do with a model of what was guaranteed.
//
// Vocabulary: a world is one run; an instance is one process of the system, with its own caches and clock; an op is one call
// of a client; a request is one store call of an instance; the truth is the content of the stores; a step is one decision of
// the scheduler; a mutation is a deliberate fault in the stores, which the checks must find; a finding is a broken
// guarantee.
//
// How: a run lives in a bubble of testing/synctest. Every store call waits. Once all goroutines wait, the scheduler uses the
// seed to choose what happens next: a request arrives, fails, loses its answer or is delayed; an instance freezes or dies;
// an op begins; or time passes. The scheduler carries out requests itself, one at a time, so the model sees every change.
//
// Invariants: the same options give the same history, byte for byte; a fault never breaks the contracts of internal/store/meta and
// internal/store/blob; the model never influences the system.
//
// A request whose answer was lost, whose caller gave up, or that the store's client sent twice may arrive minutes later, or
// never. What is to be sent once (meta.NoResend) arrives at most once.
//
// In two runs of three the scheduler decides how long requests take, which makes rare orders common. In the others they
// take the published times of DynamoDB and S3 (tests/support/storetimes).
//
// Each workload has its model: queues (workload.go), and with Options.Streams the calls that rename, link,
// fork, seal, fence and truncate topics (streams.go). Options.Workload names further ones (scenario.go).
//
// Non-goals: the drivers (their conformance suites check them), speed and cost, data races (the race detector finds them).
package sim
