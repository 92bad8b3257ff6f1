// Package retention lives through a long time with topics that keep little, and asks what is left in the stores.
//
// Vocabulary: a place is a pair of stores; what it holds are the bytes of its records and objects, without records that have
// expired, which the store removes by itself.
//
// SPILLWAY_YEAR=1 simulates a year with seven days' retention in each place, and prints what they held. Without it the test takes
// the memory stores, a day and a week.
//
// Non-goals: how fast anything is.
package retention
