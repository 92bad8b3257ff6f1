// Package record defines the records of the metadata store, the ops on heads and cursors, and the codec.
//
// Each record type has a function for its key, and often one for a range of its keys. The main groups are:
//
//   - Topics: Name, Topic, Segment, ArchivedSegment, Fork and Subscription.
//   - The log of a segment: Head, RefPage and Payload. A Head changes through Append and the ops in head_ops.go.
//   - Consumption: Cursor and its leaves, which change through ClaimUpdate and AckUpdate.
//   - Idempotency and deduplication: Attempt, ProducerRecord and Dedup.
//   - Delayed messages: Delayed and Redirect.
//   - Background work: Work, Garbage, Removal, Lease, and the checkpoints of individual jobs.
//
// Keys, JSON tags, kind numbers and binary layouts are stored and must not change; see codecVersion for how to add a
// field. Records that come from a store are shared, so copy one before changing it.
package record
