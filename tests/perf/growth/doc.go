// Package growth asks whether anything gets slow, expensive or refused when there is much of it: messages in flight,
// failed, delayed or behind one key, producers, consumers, subscriptions, segments and large calls.
//
// Vocabulary: a situation is one kind of growth, with its promise as a check; a size is how much of it there is; a probe is a
// call whose store requests and write units are counted at that size.
//
// `make growth` runs every situation at the sizes that once were too much, at ten times as much, and at the size that is
// promised, on the embedded stores, and prints a table. Without SPILLWAY_GROWTH=full the test runs small sizes on the
// memory stores and judges by counts only.
//
// Non-goals: the client and the network; comparing rates between machines.
package growth
