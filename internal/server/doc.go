// Package server is one process of Spillway over the stores that it is given: the listener, the HTTP API, the
// metrics, the background work, and graceful shutdown.
//
// Vocabulary: draining is the time between the request to stop and the end of the last call; a fleet is any number of
// processes on the same stores.
//
// Invariants:
//   - Nothing listens on other than loopback addresses unless a token is required, or the caller confirms that access is
//     restricted some other way.
//   - /readyz returns 503 before anything else ends, and the listener stays open for the drain delay after that, so that
//     load balancers have stopped sending calls when it closes.
//   - Nothing acknowledged depends on Close being called.
//
// Non-goals: opening stores (pkg/local, internal/server/fleet), command lines and environments (cmd/spillway).
package server
