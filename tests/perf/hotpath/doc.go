// Package hotpath measures the allocations and CPU time of one produce, claim or ack, from the HTTP handler down to the
// store.
//
// The benchmarks (make bench NAME=go BENCH=Path) report allocations, bytes and CPU time per request. Allocations hardly vary
// between runs, so a test checks them against a budget. Times are only meaningful on a quiet machine.
//
// The client's share is not included. `spillway bench` measures the rates and latencies of a running server.
package hotpath
