// Package topics is the control plane. It creates, changes, lists and deletes topics and subscriptions, and resolves
// topic names for the other engine packages. It never reads or writes messages.
//
// A name points to a topic's immutable ID. The other packages work with a Map, a cached snapshot of a topic with its
// segments and subscriptions.
//
// Invariants:
//   - The slot ranges of a topic's open segments tile the ring exactly.
//   - A topic and its first segments become visible in one transaction.
//   - The heads of a deleted topic are sealed, so no commit to it is acknowledged.
//
// Pitfalls:
//   - All segments that a split or merge creates have the topic's next epoch. If the newest segment of a Map has a
//     different epoch than the topic record, the Map was read during a change and is read again. Tests that create
//     segments by hand must follow this rule.
//   - The records of a Map are not read as a snapshot, so it may lack segments that the store has, even between two
//     that it contains. A predecessor that the Map lacks is gone only if the store lacks it too.
//   - Seeking gives a subscription a new ID. Cursors and receipts of the old ID have no effect.
package topics
