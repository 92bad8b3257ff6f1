// Package produce is the use case of taking messages in: it encodes, routes and commits them, or
// puts them in the delayed index.
//
// Vocabulary: a run is a part of a call whose messages went to one place; a guard (producer and
// sequence, or an Idempotency-Key) makes a call safe to repeat.
//
// Invariants: an answer without error means that the message is durable; one payload put per call,
// one head update per segment touched; a guarded call appends at most once whatever is retried.
//
// Traps:
//   - A segment does not know its predecessors' producers. Whoever judges a sequence, or looks for an earlier
//     try, must look there, too (earlier.go).
//   - After a change of what a topic delays, a head and the delayed index must not both take a call (terms.go).
//   - No head can refuse a delayed entry, so who has put one must confirm that no seal came first (barred.go).
//   - Messages with dedup ids are appended under producer ids of the process, not under the caller's guard (dedup.go).
//   - "Fence" is the token of an exclusive writer in requests, and an append without refs in terms.go.
//   - A call whose own time is up is not canceled, which would say that the caller went away (late).
//
// Non-goals: reading messages, parsing bodies.
package produce
