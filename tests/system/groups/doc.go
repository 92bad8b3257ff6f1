// Package groups tests readers and reader groups in simulated time: the operations of internal/engine/readers with
// their store calls, under faults and in races, and the SDK's Reader against several servers on the same stores.
//
// SPILLWAY_READER_SEEDS sets the number of random runs, and SPILLWAY_READER_HISTORY the number of archived segments
// that a group has to read through.
package groups
