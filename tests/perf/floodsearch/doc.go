// Package floodsearch searches for loads under which the Lambda stack collapses, on the model in functions/lambdasim.
//
// It generates small loads from SPILLWAY_SEED. SPILLWAY_SEARCH_FIRST is the index of the first load, 0 by default, and
// SPILLWAY_SEARCH_LOADS their number, 1 by default. `make test SUITE=flood-search` runs 40 from a fresh seed.
// docs/internals/testing.md explains the checks.
package floodsearch
