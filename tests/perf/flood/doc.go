// Package flood shows that the number of segments follows the load, and what that costs. The real engine runs in
// simulated time on a memory store with DynamoDB's limits and latencies.
//
// Every store call takes a time drawn from a distribution, and then takes effect at one instant. Each partition key has
// a token bucket of write units and one of read units, which hold at most one second's worth. A call that finds its
// bucket empty is throttled. The store records which messages a payload holds and then discards it, because a full
// flood would not fit in memory.
//
// `go test ./tests/perf/flood` runs a short flood. `make flood` runs the full one, and writes
// docs/internals/plots/flood.svg.
//
// The model does not cover the machine's speed (see `spillway bench`), failures (tests/sim) or the limits of a whole
// table.
package flood
