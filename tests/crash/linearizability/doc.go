// Package linearizability runs SDK clients and lease holders against a live system and records their requests and
// responses, which the models of tests/support/history then check. This package's tests and tests/crash/kill run one
// server on the embedded store; localstack-tests/fleet runs many on a table and a bucket. Each test injects its own
// faults.
//
// The seed determines a client's requests, but not their timing. The SDK never retries: a request is sent once, or
// repeated explicitly under its guard. At the end, every acknowledged message must have been delivered to every
// subscription.
package linearizability
