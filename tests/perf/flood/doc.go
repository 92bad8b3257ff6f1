// Package flood tests that the Lambda stack absorbs floods, and levels off beyond its limits, on the model in
// functions/lambdasim.
//
// Each load runs with harsh and with mild conflicts, and with the seed of the run. `make test SUITE=flood` sets SPILLWAY_FLOOD=full,
// which uses three seeds. A failed test prints the command that repeats its load.
//
// The gate runs the smoke tests, so they take their limits from tests/support/targets.
package flood
