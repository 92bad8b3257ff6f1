// Package server runs one Spillway process on the stores that it is given: the listener, the HTTP and SQS APIs,
// metrics, background tasks and graceful shutdown.
//
// Invariants:
//   - The server listens on a non-loopback address only if it requires credentials, or if the caller confirms that
//     access is restricted some other way.
//   - On shutdown, /readyz returns 503 first. The listener stays open for the drain delay after that, so that load
//     balancers have stopped sending requests when it closes.
//   - Everything that uses the stores belongs to a service set, which a failover replaces as a whole.
//   - No acknowledged message depends on Close being called.
//
// Opening stores is left to pkg/local and package fleet, and reading flags and the environment to cmd/spillway.
package server
