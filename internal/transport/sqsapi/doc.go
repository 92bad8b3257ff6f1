// Package sqsapi implements the Amazon SQS API on top of the engine, in both of its protocols: AWS JSON 1.0 and Query.
// Package rest mounts it, and provides the request guards, logging and metrics. The manual is docs/reference/sqs.md.
//
// A queue is the subscription "sqs" of the topic with the same name. It is a FIFO queue if that subscription is ordered
// by key. A message group is a key, and a receipt handle is a receipt plus the time of the receive.
//
// Invariants:
//   - All durable state is in the stores, so any process can serve any request.
//   - On a standard queue, sending, receiving and deleting make the store calls of producing, claiming and
//     acknowledging. They make no others, unless a handle is from an earlier receive.
//   - An attribute that a setting of the topic or subscription can hold is stored only in that setting.
//   - No action drops messages that another subscription needs, unless it sets the retention.
//
// Clients match on error texts as well as codes, so the texts copy SQS, including its odd wording. They quote the
// caller's values, so only codes may be logged.
//
// The package does not evaluate policies, encrypt messages, or separate accounts and regions, so Guards refuse the
// requests that rely on a policy, on encryption or on another account. Deps.Authenticate verifies signatures.
package sqsapi
