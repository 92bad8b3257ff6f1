// Package client is the Go SDK of Spillway.
//
//   - [Client] sends single requests to a server, or to one of several that share their storage: it manages topics and
//     subscriptions, and produces, claims and acknowledges messages.
//   - [JobQueue] submits jobs that have a status, progress and a result, and that can be cancelled. Its [Worker] runs them.
//   - [Producer] batches messages and sends them in the background. By default it sends at once when it is idle, and
//     gathers messages while requests are in flight.
//   - [Consumer] claims the messages of a subscription and passes them to a handler. By default it claims about as many
//     as its handlers can start soon. [Consumer.Health] reports whether it is working.
//   - [Reader] reads a topic as a log, alone or as a member of a group.
//   - [LambdaHandler] and [WebhookHandler] run a Consumer's handler as the target of a trigger, in either mode. The handler
//     of an asynchronous trigger can pass its [JobReference] to another process, with [Received.HandOff].
//
// Messages are sent as [Message] and arrive as [Received]. Package oteltrace traces them with OpenTelemetry.
//
// # Large bodies
//
// [Producer.SendFile] and [Producer.SendReader] send a body of up to 5 GiB in constant memory, directly to the object store.
// Without a Producer, call [Client.Upload] and pass the result to [Client.Reference]. [Client.CreateUpload] issues a URL for
// someone else to upload to. The receiver reads the body as a stream ([Received.Open]), as a file ([Received.File],
// [Received.Save]), or gives [Received.URL] to a tool.
//
// Both directions are checksummed, resume after a break, and use parallel connections above 16 MiB. Nothing limits how long
// a transfer takes while it makes progress; see [RetryPolicy.StallTimeout].
//
// # Guarantees
//
//   - A request is retried only if it cannot take effect twice: it is read-only, it sets a state, it has a [Guard], or
//     the server has reported that nothing changed.
//   - A [Future] without an error means that the message is durable. Flush and Close return only when every message
//     accepted earlier has its result.
//   - A Producer sends over several lanes, each with at most one request in flight. Messages with the same key use the
//     same lane, in the order of Send. A retry repeats the same bytes under the same sequence number before the lane's
//     next request starts.
//   - A body that the Client reads ends normally only if its length and checksum match.
//   - A Consumer claims no more messages than it can process, settles each at most once, and cancels the context of a
//     handler whose claim is lost.
//   - Options bound the memory used by a Producer's accepted messages, a Consumer's claimed messages and a single
//     response. Goroutines end when Close or Run returns, except for a handler that hangs (see [ErrHandlerAbandoned]).
//
// # Errors
//
// An error response from the server is an [*APIError]. A transport error is of KindUnavailable if the server cannot
// have received the request, of KindOutcomeUnknown if it may have, and of KindCanceled if the caller's context ended.
// Invalid arguments result in a [*queue.Error] of KindInvalid or KindTooLarge. Use [queue.Is] to test for a kind, and
// [errors.Is] to test for a code such as [ErrTopicNotFound].
package client
