// Package consume delivers messages to subscriptions: claim, ack, release, extend and dead-lettering.
// Package logread reads without claiming, backlog reports and edits unfinished messages, and reroute moves them for
// redrives.
//
// A subscription has one cursor per segment, which records the messages that are done, in flight, or waiting for a
// retry. Every state change is one conditional update of one cursor record. A cursor that grows too large moves its
// unfinished messages from its first record to further records, its leaves. Package cursors describes these records, and how they
// keep the order of keys.
//
// Start with claim.go and ack.go, which each list one path from the exported method down to the store write. The other
// claim_*.go and ack_*.go files hold the steps and special cases of those paths. Both build on packages cursors
// (cursor records and scans), logview (refs and bodies) and move (dead letters). Package claimplan decides what a claim takes from a record.
//
// One loop writes acks, releases and extensions, and handles their conflicts and unknown outcomes (ack_write.go). Whatever
// must take effect together with an ack, such as a result, a count or a forwarded message, comes from a Supplier
// (ack_supplier.go). If the subscription tracks keys, a request's records of one cursor share those writes and their
// transaction. The package knows a subscription's trigger and completion topic only as its record.Policy.
//
// An optional feature of a claim belongs to one of four questions:
//   - Which messages may be delivered now? Package claimplan adds rules to the scan, which knows only the interface
//     cursors.Admission. A rate limit of the whole subscription just lowers the budget (claim_rate.go).
//   - Which segments may be read? claim_segments.go.
//   - Who writes the update, and when? See "Ways to the store" below.
//   - Does the request respond, or wait? longpoll.go, and claim_contention.go after conflicts on DynamoDB.
//   - How do many processes share one backlog? claim_distribution.go and claim_distributed.go, and claim_sort.go if it has keys.
//
// Invariants:
//   - No message is in two live claims of one subscription.
//   - No message is delivered before its visible time or after its expiry.
//   - A message leaves a subscription only by an ack, expiry, truncation, a filter that does not match it, a cancel, or a move
//     to another topic (dead-lettering or a redrive).
//   - While a server lives, a claim that it provably never handed to a client is reverted, uncounted, once the store works
//     (revert.go). In doubt, a claim expires.
//
// Costs, which the tests assert: a claim makes at most two reads and one update of metadata per segment that yields
// messages, an ack makes one update per record, and an empty poll makes no update. Concurrent requests for one cursor
// are coalesced into one update, acks that are piggybacked on a claim share its update, and only one of a
// subscription's long polls reads the store. A claim that is behind the tail reads each page that it needs and, every
// few seconds, the head, because only the head shows a truncation.
//
// A job queue's claims and receipts meet cancels in claim_jobs.go and ack_cancelled.go. Its claims make one more read, or one for
// each meta.MaxGetKeys redeliveries.
//
// claim_seek.go holds claims during a seek, and counts the claims that it has kept against their keys.
//
// # Ways to the store
//
// A cursor record takes one update at a time, and each update costs a sync or a paid request. Requests therefore share
// updates in five ways:
//
//   - Coalesced (claim_group.go, and ackSet in ack.go) is the default. A request writes at once, and those that
//     arrive meanwhile share the next update. Claims queue by cursor, and acks by claim.
//   - Paced (claim_paced.go) applies with a Deps.CommitInterval. Claims and acks wait in one queue for each cursor, and
//     a busy queue is served once an interval. That trades latency for fewer writes.
//   - Piggybacked (claim_piggyback.go) applies to the receipts in ClaimRequest.Ack. They become part of the claim's
//     update, whether that is coalesced or paced.
//   - Handed off (claim_handoff.go) applies with Deps.Handoff. A producer claims its own messages for a sleeping long
//     poll, in the transaction that appends them.
//   - Forwarded (peer.go) applies if Deps.Router names another server as the topic's owner. The whole claim or ack then
//     runs there, in one of the other ways, and only the bodies are read here. Releases, extensions and the requests of
//     dispatchers are not forwarded.
//
// The ways differ in who waits and who writes, but not in the rules of delivery. Every claim is planned by
// claimplan.Make, coalesced and paced claims both go through claimTogether, and paced and piggybacked acks are both
// planned by planAcks. A receipt that a shared update does not cover becomes a coalesced ack, and after a failed
// handoff the poll claims for itself. After a failed call to an owner, the request takes one of the other ways.
//
// An ack with further writes is neither paced nor piggybacked. One with its caller's Supplier is not forwarded either, and
// leaves coalescing to that caller.
//
// Coalescing is not the same as pacing with an interval of zero. A coalesced ack changes one claim, so it needs no read
// of the cursor and does not wait for claims. In the paced queue, acks that share an update need that read.
package consume
