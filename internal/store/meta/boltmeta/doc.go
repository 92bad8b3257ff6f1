// Package boltmeta is the metadata store on an embedded B+tree (bbolt): one file and its write-ahead log, one process,
// durable through loss of power.
//
// Vocabulary: a request is one Apply or Transact; a batch is the requests that one commit carries; the
// committer is the one goroutine that writes; the overlay is what a batch has changed so far;
// published means durable and visible to every read; recent changes are those that only the write-ahead log (WAL) has; a
// checkpoint is a commit to the file, which takes them along.
//
// Life of a request: the caller queues it and waits. The committer takes all requests that were queued during the last commit
// (group commit without a timer). It applies each in turn to overlay, cache and file; a request is added to the overlay only
// when all its ops have succeeded, because a bolt transaction has no savepoints. Then it commits the overlay's records,
// publishes them, and returns the results. Under load a commit is an entry of the WAL, with one fsync; otherwise it is a checkpoint,
// with two: pages, then the meta page that refers to them (docs/internals/decisions/0048).
//
// Invariants:
//   - A request returns only after the fsync of everything that its result depends on. This includes refusals, which
//     may have seen an earlier request of the same batch.
//   - Reads see only what is durable, and everything that was acknowledged before they began. bbolt shows a commit to
//     new readers between the write and the fsync of its meta page; a reader in that window waits for its end
//     (durable.go).
//   - The cache has published records only.
//   - If a commit fails, none of it took effect and every request of the batch fails (Full, Unavailable), unless its
//     meta page was written and the fsync failed: then OutcomeUnknown, and nothing more is written before that page is
//     known to be on disk (recover.go).
//   - The WAL is overwritten or removed only after a checkpoint that succeeded. After any failure the next commit is a
//     checkpoint; if one fails in place of an entry that failed, the outcome is unknown, too (checkpoint.go).
//   - A damaged file gives KindCorrupt: every use of the mapped file runs under a guard that turns bbolt's panics and
//     memory faults into errors (guard.go). Values have checksums. A file that was not closed is verified before bbolt
//     opens it (verify.go), because bbolt would panic in another goroutine.
//
// The list of free pages is not written with each commit (NoFreelistSync), because it can be megabytes after a large deletion.
// Without it the next open reads the whole file. Close writes the list, so that happens only after a crash.
//
// Traps: a read transaction keeps old pages from being reused, so none may outlive a call; a caller that holds a lock during a
// read can deadlock a remapping if the committer may wait for that lock.
// Pages of the mapped file count as memory of the process, though they are the system's cache: look at RssAnon.
//
// Freed pages are used again, but while it is open the file never gets smaller. Open rewrites one that is mostly free (shrink.go).
//
// Non-goals: several processes on one file (the second Open fails), repair of a damaged file.
package boltmeta
