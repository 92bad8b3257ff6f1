// Package delay manages messages that are not visible yet. It promotes due messages from the delayed index into
// segments, and lists, edits and cancels those that are still waiting. Package produce puts them in the index.
//
// An entry of the index holds messages of one produce request that have the same visible and expiry times. The id that
// the producer received, the home id, names a message's first position. An edit moves the message to an entry of its
// own, and a redirect record leads there from the home id. If the message is promoted before its original visible time,
// the redirect stays as a tombstone until then. An edit that keeps the time also keeps the order (order.go).
//
// Claims promote on demand (Promote). The leader promotes where nobody claims (Maintain).
// Promotions are coalesced within a process (coalesce.go). On Lambda, where each claim has its own process, a
// backlog is promoted under a lease (lease.go).
//
// Invariants:
//   - A message leaves the index only in the transaction that appends it, or by cancellation, purge or expiry. So it is
//     never promoted twice, lost or promoted early, wherever a process stops.
//   - Every write to an entry is conditional on its version. Of a promotion, an edit and a cancellation, one wins and
//     the others notice.
//   - A redirect is only written in a transaction with the entry that it leads to.
//   - A cancellation frees the message's dedup ID, and an edit keeps it as the message's name, in the same transaction (name.go).
//   - A topic that was never delayed costs no store call here.
//
// Pitfalls:
//   - Promote also skips a topic that no longer delays messages. Topic.DelayedUntil says until when entries may be
//     waiting.
//   - An edit must not delete records, because on AWS it runs in the produce function, which has no permission to. So
//     an entry may be left without messages. It is skipped, and deleted when it is due.
//   - The heads of a sealed topic stay open, for promotion only, until no message is waiting (seal.go).
//   - An entry that cannot be decoded is skipped and stays in the index. It keeps a seal from completing.
//
// The compactor, not this package, deletes the bytes of cancelled, expired and edited messages.
package delay
