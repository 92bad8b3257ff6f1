// Package dynamometa implements the metadata store on one DynamoDB table.
//
// The table has the string keys pk and sk, which are the parts of meta.Key. Every item has an 8-byte version in v. Most
// records are stored as the codec's frame in rec, with ttl (in seconds) if they expire. Heads and cursors instead have
// one attribute per field, so that an update can change a field under a condition on that field alone. head.go and
// cursor.go list those attributes.
//
// Every op is translated into one conditional write whose condition is equivalent to the op's Change. Where possible
// the write is blind: it is planned without reading the record first. If the condition fails, the response includes the
// item (ReturnValuesOnConditionCheckFailure), and running Change on that item yields the reason. If Change accepts the
// item, the write was planned for a different state of it, and is planned again.
//
// # Costs
//
// w is one write unit per KB of the item, before or after the write, whichever is larger. r is one read unit per 4 KB.
//
//	Get, Query              1 request, r
//	Put, Delete             1 request, w, even if the condition fails
//	Append                  1 request, w, preceded by a put of the payload if there is one. A commit from an
//	                        earlier second than the head's last one needs a second request (lastAppendUnit)
//	Seal, Touch,            1 request, w
//	RaiseFenceEpoch
//	Check                   1 read, r; in a transaction, 1 of its items
//	Trim                    1 request, w, preceded by a read, r, unless the caller has seen the head
//	ClaimUpdate             1 request, w, if it creates the cursor or drops only claims that were never
//	                        partly acked, and no packed retries; otherwise also a read or a failed write
//	AckUpdate, acks         1 request, w, within a claim of one part, and another per 16 stale entries. A claim
//	                        has several parts after a partial release or extension; that adds a failed write
//	AckUpdate, extension    1 request, w, for a whole claim; otherwise also a failed write
//	AckUpdate, other        a read and 1 request, r + w (releases, All, several parts)
//	AddJobs                 1 request, w
//	Transact                1 request, 2w per item; a read before it for each op that needs one (needsRead),
//	                        and a read after it for each Append and Seal
//
// # Invariants
//
//   - Two appends to a head never conflict, nor do ops on different claims of a cursor, except while a transaction
//     holds the record. The driver retries those conflicts, with jitter. A transaction that seals a head retries at once.
//   - A claim is stored with the parts that it was created with. Acks do not change the parts, but add done entries.
//     Acks within one part therefore need no read, and acks of the same claim do not conflict. Every other change of a
//     claim is conditional on its exact state, including its change counter.
//   - An op's result was true at the instant of the write. It is either the item after the write, or the item before it
//     with Change applied. Transact documents its exceptions.
//   - A write ends with KindOutcomeUnknown if any attempt, including the SDK's own retries, may have taken effect and
//     nothing proves that it did. A retry whose condition fails proves nothing, except that a put succeeded if its
//     version is stored, and an append if its refs are.
//   - No op is executed again after others have changed its result. The SDK does not resend an op that no condition
//     protects (meta.NoResend), and DynamoDB recognizes a duplicate transaction by its token for longer than a
//     signature is valid.
//
// The driver differs from Op.Change in two ways. A head's LastAppend is rounded up to a whole second, and a ref counts
// as a duplicate only if its encoding is equal, which holds for a retry.
//
// It does not support global tables, because conditions need a single region, or DAX, because reads must be strongly
// consistent. Package infra deploys the table; CreateTable is for tests.
package dynamometa
