// Package cursors reads and maintains the records of a subscription's cursors, and selects messages for their updates. records.go
// has the operations on one record, settle.go writes the updates that settle messages, split.go splits a record that has grown
// too large, and scan.go selects messages within a budget. unfinished.go defines which messages are unfinished, and cancel.go
// cancels the jobs of a job queue.
//
// Invariants:
//   - Unfinished messages move only from a cursor's first record to a leaf, and from a leaf to a later one.
//   - A scan writes nothing. Its caller turns the selections into a conditional update.
//
// Pitfall: the first record marks messages as done when they move to a leaf. Below its Leaves.End, only FindLeaf shows
// whether such a message is finished.
//
// # What a cursor records
//
// A subscription has one cursor for each segment. It stores ranges of offsets, never keys or bodies, because a record for each
// message would cost every user one more write for each. An offset is in exactly one of four states:
//   - New: at or above Next.
//   - In flight: in a claim, which has a random ID, a delivery count and an expiry for each range.
//   - Waiting: in a retry, which has a delivery count and a NotBefore time. A message that a claim has skipped is a retry with a
//     delivery count of 0.
//   - Done: below Committed, or in Done. This state is final.
//
// No timer expires a claim. It stays in the cursor, and its receipts stay valid, until another claim takes it over.
//
// Filters apply at claim time: a claim marks the messages that do not match as done, like expired ones. So ordering, leaves and
// retention need no rule for filters. Matching at produce time would make every commit pay for every filter, and a new
// subscription could not filter old messages. A summary of headers in each ref would enlarge the heads of all users.
//
// # Leaves
//
// Every update rewrites its whole record. With 100 messages in flight that were claimed one by one, a single record would cost 12
// write units for each message. So a record is split when it outgrows about one write unit: a transaction moves unfinished ranges
// to new records, the leaves. A leaf is itself a cursor, and is split when it grows. An ack finds its leaf by offset, and a claim
// through an index by due time (leaves.go). A single message then takes 2.0 write units with 10 others in flight, and 2.5 with
// 100 or 1,000 (TestLeavesCost_Slow).
//
// Counting the messages in flight means reading all leaves, so claims mostly use an upper bound. Several processes can therefore
// exceed max_in_flight briefly, by what they claim at the same time from different records, or from different parts of the first
// one.
//
// Rejected alternatives:
//   - One record for every 64 offsets. A claim of 10,000 messages would write 157 records, and scattered failures would take four
//     times as many records as with leaves.
//   - Moving only retries to an index by time. Messages in flight would still fill the record.
//
// # Ordering and limits by key
//
// A claim scans the unfinished messages in offset order, and keeps a set of blocked keys: those in flight, and those of every
// message that it skips. So it takes only the first unfinished messages of each key. Two claims that want the same key need the
// same message, and only one of their updates succeeds. Ordering therefore needs no lock. Keys are compared by their hashes, so a
// collision can delay messages, but cannot reorder them.
//
// A message is admitted if fewer than N earlier messages of its key are unfinished, where N is max_in_flight_per_key, or 1 for ordering. That
// number never rises, so a claim that counts from stale records takes too few messages at worst, and an admitted message needs no further
// check. A limit that is added later does not move the existing leaves, whose messages count only against others in the same leaf.
//
// Rejected alternatives:
//   - Storing the keys' slots in the cursor. Every claim would write some bytes for each message, and keys that share a slot
//     would wait for each other.
//   - Claiming whole ranges of slots, like the partitions of other systems. One slow key would block its whole range.
//   - Counting only the messages in flight against the limit. Every claim would have to be conditional on all records of the key.
//
// # Where the messages of a key wait
//
// Most keys have room, or will in a moment, so their messages should cost what messages without a key do. Only a key that stays blocked
// gets records of its own. A key's unfinished messages are in these places, the oldest first:
//
//   - Its chain: leaves that hold only this key, and are claimed from the first one on. A record.ChainMark blocks the key's later messages
//     in the first record. Chains take turns through the index by due time. A chain costs several writes for each message, but no claim
//     has to scan what waits in it.
//   - Shared leaves, on DynamoDB only. They hold admitted messages of many keys, so claims and acks treat them like any other leaf (shared.go).
//     Scans of the first record count their keys.
//   - The first record, as skipped runs. Every scan passes them again.
//
// On a server, an update costs about the same whatever its size. The first record therefore holds up to largeRecordBytes, and most loads
// never get a leaf. A split moves the keys with the most messages to chains (split_keys.go), as it does with a key that floods a fair subscription.
//
// On DynamoDB, an update pays for each KB, and many processes compete for the first record. So running messages spill to shared leaves, and
// the driver packs a skipped run into about two bytes. If scans still conflict or find mostly blocked messages, one claim takes a lease and sorts for all
// (sort.go): it admits what it can to shared leaves, and moves the keys that stay blocked to chains (sort_chains.go). Each sort may run
// in another process, so it stores the keys that it has read (key_lists.go).
//
// Rejected alternatives:
//   - A chain for every key in flight. It takes three records for each, even if no key repeats, and all share one partition key.
//   - A second cursor that scans the log for one key. It would write nothing for waiting messages, but would have to read everything
//     between the messages of a rare key.
//
// # Key hashes in refs
//
// A claim needs the key of every message in flight. A message that was sent alone would take a read of its own for that, in every
// function instance. So the ref of a batch of up to four messages has the hashes of their keys. With 100 single messages in
// flight, a new process claims 10 more with 10 reads of payload records instead of 110 (TestColdClaimStoreCalls). The hashes only
// save reads, and a scan falls back to the batch's index for a ref without them.
//
// Rejected alternatives:
//   - The keys themselves, or hashes for larger batches. Every commit to the head pays for the size of its refs, and one read of
//     an index serves a whole batch.
//   - Hashes for single messages only. With batches of two, 300 waiting workers of an ordered subscription read each payload
//     record 170 times, and fell behind.
package cursors
