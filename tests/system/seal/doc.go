// Package seal tests seals, fences and conditional appends across the use cases: several processes, each with its own cached
// maps, share memory stores under a simulated clock, and fail or overtake each other at every store call.
//
// Non-goals: the HTTP API; random schedules (tests/sim).
package seal
