// Package topics is the control plane's use case: topics, their segments and their subscriptions
// are made, changed, listed and deleted here, and here the other use cases find them by name.
//
// Vocabulary: a name points to a topic's immutable id; the segment map says which open segment owns
// which slots; a Map is a cached snapshot of a topic with its segments and subscriptions.
//
// Invariants: the open segments of a topic tile the ring exactly; a topic and its first segments
// appear in one transaction; a deleted topic's heads are sealed, so no commit is acknowledged into
// it.
//
// Traps:
//   - All segments that a change makes have the topic's next epoch. A map whose newest segment is of another
//     epoch than the topic record was read during a change, and is read again. Tests that make segments by hand
//     must keep to that.
//   - A map may lack segments that the store has, also between others, because its records are not read at one
//     instant. A predecessor that is missing there is gone only if the store does not have it either.
//   - Seeking gives a subscription a new id. Cursors and receipts of the old one have no effect.
//
// Non-goals: messages. Nothing here reads or writes one.
package topics
