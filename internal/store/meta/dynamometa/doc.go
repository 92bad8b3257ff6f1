// Package dynamometa is the metadata store on one DynamoDB table.
//
// Vocabulary: an item is a record as the table holds it; a blind write is made without reading the record first; stale
// entries are those of a cursor's item that its committed offset or a joined entry makes redundant. Compaction removes
// them.
//
// The table has the keys pk and sk (strings), the parts of meta.Key. Every item has v, the version (8 bytes). Most records
// are the codec's frame in rec, and have ttl (seconds) if they expire. Heads and cursors have an attribute for each part, so
// that an update can change one under conditions on just that part (head.go and cursor.go list the attributes).
//
// Every op is one conditional write whose condition means the same as the op's Change. If it does not hold, the answer
// includes the item (ReturnValuesOnConditionCheckFailure), and Change, run on that, gives the reason. If Change accepts
// the item, the write was made for another state of it, and is made again for this one.
//
// What each op costs, in requests and write units (w is one for each KB of the item, the larger of before and after; r is
// one read unit for each 4 KB):
//
//	Get, Query              1 request, r
//	Put, Delete             1 request, w; the same if refused
//	Append                  1 request, w, and a put of the payload before it, if there is one. A second request for a
//	                        commit from an earlier second than the head's last (lastAppendUnit)
//	Seal, Touch, RaiseGate  1 request, w
//	Check                   1 read, r; in a transaction 1 item of it
//	Trim                    1 request, w; a read before, r, unless its caller has seen the head
//	ClaimUpdate             1 request, w, if it creates the cursor or drops only claims that were never acked in part;
//	                        else a read or a failed write more
//	AckUpdate, acks         1 request, w, within a claim of one part; one more for each 16 stale entries. For a claim of
//	                        several parts (what is between them was released, or they end at different times) a failed
//	                        write more
//	AckUpdate, extension    1 request, w, for a whole claim; else a failed write more
//	AckUpdate, other        a read and 1 request, r + w (releases, All, several parts)
//	Transact                1 request, 2w for each item; a read before it for each Trim, Touch, ClaimUpdate and
//	                        AckUpdate, and one after it for each Append and Seal
//
// Invariants:
//   - Two appends to a head never conflict, nor do ops on different claims of a cursor, except while a transaction
//     holds the record; these are retried here, with jitter.
//   - A claim is stored as the parts that it was made of, and acks do not change them: the done entries say which of
//     it is done. So acks within one part need no read, and acks of one claim do not conflict. All other changes of a
//     claim are conditional on its exact state, its count of changes included.
//   - The result of an op was true at the instant of the write: the item after it, or the one before it with Change
//     run on it. Transact documents its exceptions.
//   - A write ends as OutcomeUnknown if any attempt, the client's own retries included, may have taken effect and
//     nothing proves that it did. A retry's failed condition proves nothing, except that a put has succeeded if its
//     version is there, and an append if its refs are.
//   - Nothing is carried out again after others changed its result. The client does not resend what no condition
//     protects (meta.Once), and DynamoDB recognises a copy of a transaction by its token for longer than a signature
//     is valid.
//
// Where the driver differs from Change: a head's LastAppend is rounded up to a whole second; a ref is a duplicate if its
// stored form is equal, which a retry's is.
//
// Non-goals: other tables' layouts, global tables (conditions need one region), DAX (reads must be strong), deploying the
// table (infra does; CreateTable is for tests).
package dynamometa
