// Package consume is the use case of consuming messages: claim, ack, release, extend, peek, and reading a segment as
// a log.
//
// Vocabulary: a delivery is a run of messages of one claim whose bytes lie together; a retry is messages that are to be
// claimed again; due is what may be claimed again now: a retry whose time has come, or the expired parts of a claim; a
// plan is what a call claims from one cursor.
//
// Invariants: no message is in two live claims of one subscription; none is delivered before its
// visible time or after its expiry; a message leaves a subscription only by ack, expiry, truncation
// or the dead-letter topic.
//
// Leaves: a cursor's record that grows is split, and what is not done goes on in further records (docs/internals/decisions/0017).
// Everything that works on a cursor works on one of its records; locate.go finds the one that has a message.
//
// Costs: a claim is at most two reads and one update of metadata per segment that yields messages, an ack one update
// per claim, an empty poll no update. Calls that meet at a cursor share its update, a claim that acknowledges messages of
// its segment needs no other one for that, and of the long polls of a subscription one looks for all
// (docs/internals/decisions/0020). A claim that goes on into pages reads each of them and, every few seconds, the head, because only
// the head tells of a truncation.
//
// Fairness: while there are new messages, redeliveries take at most half of an answer; each kind takes what the other
// leaves. For an answer of one message the choice is random. So neither a flood of failures nor a flood of new messages
// starves the other. Redeliveries come in the order in which they became due.
//
// Isolation of poison messages: when a claim expires nobody knows which of its messages failed. So they are redelivered
// in ever smaller runs: at most half of the run, then one by one; in the last delivery before max_deliveries always one
// by one. An answer has at most one piece of a split run per segment. Expired claims wait for the subscription's backoff,
// except those of a first delivery. Until then their consumers may still acknowledge, and they leave their room to others.
//
// Order by key: messages of one key are in flight one at a time, or as one run in one answer, in the order of their
// offsets; messages with other keys or without one are not blocked. Messages that a claim passes over are kept in the
// cursor as retries that were never delivered, and, if they are many, in leaves of their key. A segment is claimed from
// once all its predecessors are drained. Keys are read from the batches' indexes and cached in the process: a process
// that has not seen the messages in flight reads the index of each of their refs first. A message whose index is lost
// counts as one without a key; one that expired while it waited blocks no other; one that was released with a delay
// blocks its key for that time.
//
// A FIFO claim, which the SQS API makes, takes as many messages of one key as it can, and its messages wait only for earlier ones
// of their key (fifo.go).
//
// A filter makes what it does not match done (filter.go). A fair subscription passes over keys that flood (fair.go). A limit for each
// key uses the leaves of keys, with or without order (turns.go, ancestors.go). A trigger's claim can leave out
// failed messages and some keys (selector.go).
//
// Sealed segments found drained are listed in the subscription's record, so that a new process does not read them.
//
// Dead letters are moved by reference, in the transaction that ends their claim. If they cannot be moved (the topic is
// gone or sealed) they stay and are hidden for a while. A Transfer moves them out again, for internal/engine/redrive.
//
// Traps:
//   - With order by key, what a plan takes of a key must always be its first messages that are not done. The
//     conditional update does not notice if one is left out.
//
// Non-goals: changing messages; a consumer's own loop (pkg/client).
package consume
