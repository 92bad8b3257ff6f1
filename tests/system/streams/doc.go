// Package streams tests renames, links, truncations, forks, purges and redrives on whole systems: against a model of
// each topic's contents, with a fault injected into every store call, and for their store call counts.
//
// Concurrent requests are covered by tests/sim.
package streams
