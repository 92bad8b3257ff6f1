// Package topics is the control plane. It creates, changes, lists and deletes topics and subscriptions, and reports their
// status. It never reads or writes messages, and the packages that do so use package catalog instead.
//
// It reads topics through the catalog, and invalidates the catalog's cache after each change.
//
// Invariants:
//   - The slot ranges of a topic's open segments tile the ring exactly.
//   - A topic and its first segments become visible in one transaction.
//   - The heads of a deleted topic are sealed, so no commit to it is acknowledged.
//
// Seeking gives a subscription a new ID. Its live claims move to the cursors of that ID, and the old cursors have no effect.
package topics
