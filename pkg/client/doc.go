// Package client is the Go SDK of Spillway: a Client for one server, a Producer that batches messages, a
// Consumer that passes them to a handler, and a Reader that reads a topic as a log, alone or in a group.
//
// Vocabulary: a Message is produced, a Received is read; a lane is an ordered stream of produce calls with at
// most one in flight; a guard (producer id and sequence, or an Idempotency-Key) makes a produce call safe to
// repeat; a lease is what a Consumer knows of a claimed message.
//
// Invariants:
//   - A call is retried only if that cannot do its work twice: it changes nothing, it sets a state, it is
//     guarded, or the server has said that nothing was changed.
//   - A Future without an error means that the message is durable. Flush and Close return only when every
//     message accepted before has its result.
//   - Messages with the same key use one lane, in the order in which they were sent. A retry repeats the same
//     bytes under the same sequence before the lane's next call starts.
//   - A Consumer claims no more messages than it can process, settles each at most once, and cancels the
//     context of a handler whose claim is lost.
//   - Options limit the memory of what a Producer has accepted, of what a Consumer has claimed, and of one
//     answer. Goroutines end with Close and with Run.
//
// Errors: an error answer of the server is an *APIError. An error on the way is of KindUnavailable if the server
// cannot have received the call, of KindOutcomeUnknown if it may have, and of KindCanceled if the caller's context
// ended. queue.Is finds the kind, errors.Is the code (ErrTopicNotFound and others). Invalid arguments give a
// *queue.Error of KindInvalid or KindTooLarge.
//
// Non-goals: a server, access to its stores, schemas of bodies.
package client
