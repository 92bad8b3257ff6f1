// Package consume delivers messages to subscriptions: claim, ack, release, extend and dead-lettering. It also reports a
// subscription's status, and reads a topic without claiming (peek, one message, a segment as a log).
//
// A subscription has one cursor per segment, which records the messages that are done, in flight, or waiting for a
// retry. Every state change is one conditional update of one cursor record. A cursor that grows too large moves its
// unfinished messages from its first record to further records, its leaves. docs/internals/cursors.md describes the
// design.
//
// Start with claim.go and ack.go, which each hold one path from the exported method down to the store write. The
// claim_*.go and ack_*.go files hold the steps and special cases of those paths, and the cursor*.go files the
// operations on cursor records that both share.
//
// Invariants:
//   - No message is in two live claims of one subscription.
//   - No message is delivered before its visible time or after its expiry.
//   - A message leaves a subscription only by an ack, expiry, truncation, a filter that does not match it, or a move to
//     another topic (dead-lettering or a Transfer).
//
// Costs, which the tests assert: a claim makes at most two reads and one update of metadata per segment that yields
// messages, an ack makes one update per claim, and an empty poll makes no update. Concurrent requests for one cursor
// are coalesced into one update, acks that are piggybacked on a claim share its update, and only one of a
// subscription's long polls reads the store. A claim that is behind the tail reads each page that it needs and, every
// few seconds, the head, because only the head shows a truncation.
//
// Pitfall: with ordering by key, the messages of a key that a plan selects must always be that key's first unfinished
// ones. The conditional update does not detect a message that was left out.
package consume
