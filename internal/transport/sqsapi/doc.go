// Package sqsapi is the API of Amazon SQS over the use cases, in both of its protocols: AWS JSON 1.0 and Query. internal/transport/rest
// mounts it, and gives it its guards, log and metrics. docs/reference/sqs.md is the manual.
//
// Vocabulary: a queue is the subscription "sqs" of the topic of its name, FIFO if that keeps the order of keys; a group is a key;
// a receipt handle is a receipt with the time of its receive; an action is one of SQS's calls; an entry is one message of a
// batch action, or the only one of another.
//
// Invariants: it keeps no state, so any process may answer any call. On a standard queue sending, receiving and deleting make the
// store calls of producing, claiming and acknowledging, and no others unless a handle is from an earlier receive. An attribute that a
// setting of the topic or subscription can hold is stored only there. No action drops messages that another subscription needs,
// unless it sets the retention.
//
// Traps:
//   - Clients match on the texts of errors, too: their odd wording is SQS's.
//   - These texts quote the caller's values, so only codes go to the log.
//
// Non-goals: evaluating policies; encrypting; accounts and regions; checking signatures (Deps.Authenticate).
package sqsapi
