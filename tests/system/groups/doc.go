// Package groups tests readers and reader groups: the calls of internal/engine/readers with their cost, under faults and in races, and the
// SDK's Reader against several servers on the same stores. Time is that of testing/synctest.
//
// SPILLWAY_READER_SEEDS is the number of random runs, SPILLWAY_READER_HISTORY that of archived segments to go through.
package groups
