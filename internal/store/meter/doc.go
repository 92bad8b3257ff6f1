// Package meter counts store calls and estimates what they would cost on AWS.
//
// A Meter wraps any meta.Store or blob.Store without changing its behavior. Tests use it to assert how many calls an
// operation makes, and pkg/local exports its Snapshot as metrics. It does not measure latency, storage or transfer.
//
// Calls and ops are counted separately: a transaction of three ops is one call and three ops. Counts only grow. A call
// is counted once, when it returns, and a Snapshot includes everything counted before it.
//
// # Op names
//
//   - Record reads are "get KIND" and "query KIND", or "get" and "query" if nothing was found.
//   - Record writes use the name of the meta.Op ("append", "put page"). An Append's payload is "put payload".
//   - A transaction's call is "transact", and its ops count under their own names.
//   - An op that the store rejected as invalid is "invalid".
//   - Object ops are "create object", "put object", "get object", "open object", "head object", "list objects",
//     "delete objects", "start upload", "put part", "complete upload" and "abort upload".
//
// # Pricing rules
//
// The sources were read in November 2026.
//
//   - DynamoDB Developer Guide, "DynamoDB read and write operations": a strongly consistent read costs one unit per
//     4 KB of an item, rounded up, and a Query rounds up the sum of its items. An eventually consistent read costs
//     half. A read that finds nothing costs the minimum. A write costs one unit per 1 KB of the item before or after
//     the write, whichever is larger, even if its condition fails. A write in a transaction costs double.
//   - Amazon S3 pricing: PUT, COPY, POST and LIST form one request class, and GET and HEAD the other. DELETE is free.
//
// # Approximations
//
// The size of a record before a write comes from a bounded cache of the sizes that the meter has observed. On a cache
// miss, only the size after the write is used. A Put whose condition failed is charged for the existing record. Calls
// that fail as Throttled, Unavailable, Invalid, Full or Canceled are assumed to be free. Calls whose response was lost,
// and all ops of a transaction whose condition failed, are assumed to be charged. A payload's size includes its key.
package meter
