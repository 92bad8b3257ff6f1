// Package snsapi implements the Amazon SNS API, which has only the Query protocol. It shares its address and keys with
// packages sqsapi and stsapi, and passes their requests on. The manual is docs/reference/sns.md.
//
// The SNS topic "orders" is the topic "orders.sns", with its attributes and tags in record.TopicConfig.SNS. An SNS
// subscription is a subscription whose trigger has a record.SNSSubscription. Package target delivers its messages.
//
// Invariants:
//   - Publish and PublishBatch make the store calls of one produce request, whatever the number of subscribers.
//   - A request about one subscription of a large topic reads no other, and wakes no dispatcher unless it has messages.
//     The exception is the confirmation of a URL, which is published like a message.
//   - A topic or subscription is created with all its settings in one transaction. A subscription's name is derived from
//     its endpoint, so retries and concurrent calls agree.
//   - A change that affects accepted messages first waits for their delivery, and reports those that remain.
//
// Clients match on error texts as well as codes, so the texts follow SNS. They quote the caller's values, so only codes
// may be logged. The package does not evaluate access policies, encrypt messages, or separate accounts and regions.
package snsapi
