// Package streams tests the primitives of streams on whole systems: against a model of what each topic must hold, with a
// failure at every store call, and for what they cost.
//
// Non-goals: calls at the same time, which tests/sim has.
package streams
