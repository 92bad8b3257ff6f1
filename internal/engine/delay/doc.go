// Package delay is the use case of messages that wait: it promotes what is due from the delayed index
// into segments, and lets auditors list, edit and cancel what is not.
//
// Vocabulary: an entry is a record of the index: messages of one produce call with one visible and
// one expiry time; a message's home id is what its producer was told, its first place in the index;
// an edit moves a message to an entry of its own, and a forward leads there from the home id; a
// forward whose message was promoted before the home's visible time is left as a tombstone; a chunk
// is what one transaction promotes, and a slice what one call does; the backstop is the scheduled promotion that needs no
// consumer.
//
// Invariants: a message leaves the index only in the transaction that appends it, or by cancellation,
// purge or expiry; so it is never promoted twice, never lost and never early, whoever stops where. Whatever
// touches an entry does so by its version, so of promoter, editor and canceller one wins and the others
// see that. A forward is only ever written in a transaction with the entry that it leads to. A topic
// that was never delayed costs no store call here.
//
// Traps:
//   - A topic on which nothing is delayed makes no call here, also if that was different once:
//     Topic.DelayedUntil says until when entries may wait.
//   - An edit must not delete records: on AWS the function produce makes it, which has no permission to. So an
//     entry may be left without messages; it is skipped, and deleted when it is due.
//   - The heads of a sealed topic stay open, for promotion alone, until nothing waits (seal.go).
//   - A Schedule knows only of writes that go through its Observe. In a fleet that is one process's, so reviews
//     find the others.
//
// Non-goals: putting messages into the index (internal/engine/produce); removing the bytes of what was cancelled,
// expired or edited (the compactor's); recurring messages.
package delay
