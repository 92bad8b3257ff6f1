// Package faultsweep checks that one failed store call makes no message late, reorders no key and leaks no object
// (docs/internals/testing.md#the-fault-sweep).
//
// The safety nets that would hide such faults are off: claims last 12 hours, and neither the orphan sweep nor the leader's
// repair scan runs before the checks. Each scenario runs once without faults, and then once for each store call and fault, while
// its client retries.
//
//	sweep_test.go       the tests, and how a scenario is prepared, run and finished
//	deployment_test.go  processes, crashes and retries
//	client_test.go      the producer and the worker
//	deliveries_test.go  the checks of order and time, and the exception for claims in doubt
//	bodies_test.go      the check for leaks, and the exception for bodies that were never committed
//	evidence_test.go    proof that a clean run crosses the limits and has the cursor layout that it is meant to
//	*_scenarios_test.go the scenarios
//
// Pitfall: a fault changes which messages share a response. What a worker does with a message must not depend on that.
package faultsweep
