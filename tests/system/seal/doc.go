// Package seal tests seals, fences and conditional appends across the engine. Several processes, each with its own
// cached topic maps, share memory stores in simulated time. The tests inject a fault, or run a competing operation, at
// every store call.
//
// The HTTP API is not involved, and random schedules are left to tests/sim.
package seal
