// Package fleet runs many `spillway serve --aws` processes on one table and bucket of an emulator, behind a load
// balancer that polls /readyz. While clients use all of them, it kills some without warning and replaces the others by
// a rolling restart. It then checks the clients' history with tests/crash/linearizability. Two more processes serve SQS
// clients.
//
// The tests need the build tag localstack, and `make test SUITE=aws` runs them. They do not cover the Lambda functions (see
// localstack-tests), or AWS throttling and latency, which emulators do not implement.
package fleet
