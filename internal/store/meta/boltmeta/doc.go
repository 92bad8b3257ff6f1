// Package boltmeta implements the metadata store on an embedded B+tree (bbolt) for a single process. It uses one file
// and a write-ahead log (WAL), and survives a loss of power.
//
// # Group commit
//
// Each Apply or Transact is a request that the caller enqueues and waits for. One goroutine, the committer, takes all
// requests that arrived during the previous commit as a batch, without a timer. It evaluates each request against the
// batch's overlay, the cache and the file. A request enters the overlay only when all its ops have succeeded, because a
// bbolt transaction has no savepoints. The committer then persists the overlay, publishes it (makes it visible to
// reads), and returns the results.
//
// Under load, a commit is one WAL entry and costs one fsync. Otherwise it is a checkpoint, which writes the batch and
// all changes from the WAL to the file. That costs two fsyncs: the data pages, then the meta page that refers to them.
// Before the WAL is full, a flush does most of that work in the background (flush.go). See
// docs/internals/embedded-storage.md#the-write-ahead-log.
//
// # Invariants
//
//   - A request returns only after everything that its result depends on is synced. This includes failed conditions,
//     which may have seen an earlier request of the same batch.
//   - Reads see only durable data, and everything that was acknowledged before they began. bbolt shows a commit to new
//     readers between the write and the fsync of its meta page, so such a reader waits (durable.go).
//   - The cache contains only published records.
//   - If a commit fails, none of it took effect and every request of the batch fails with KindFull or KindUnavailable.
//     The exception is a failed fsync after the meta page was written. The outcome is then unknown, and nothing more is
//     written until that page is known to be on disk (recover.go).
//   - The WAL is overwritten or removed only after a successful checkpoint. After any failure, the next commit is a
//     checkpoint. If a WAL write fails and then that checkpoint fails too, the outcome is unknown (checkpoint.go).
//   - A damaged file results in KindCorrupt. Every access to the mapped file runs under a guard that turns bbolt's
//     panics and memory faults into errors (guard.go), and values have checksums. A file that was not closed cleanly is
//     verified before bbolt opens it, because bbolt would panic in another goroutine (verify.go).
//   - Open syncs the file, its directory and the WAL, because a killed process may have left them unsynced.
//   - Open reports every unreadable commit that it ignores (recovery_report.go).
//
// # File size and memory
//
// The free list is not written with each commit (NoFreelistSync), because it can take megabytes after a large deletion.
// Without the list, Open must read the whole file. Close writes it, so that happens only after a crash.
//
// bbolt reuses free pages, but neither returns nor clears them. Some time after a deletion, the reclaimer shrinks the
// file in place and erases the free pages that remain (reclaim.go, docs/internals/embedded-storage.md#shrinking-the-file). The file ends in
// preallocated headroom, so that records can be changed and deleted on a full disk (headroom.go).
//
// Mapped pages count as memory of the process although they belong to the page cache. Use RssAnon to measure the
// process.
//
// # Pitfalls
//
// A read transaction keeps old pages from being reused, so none may outlive a store call. A caller that holds a lock
// during a read can deadlock a remapping, if the committer may wait for that lock.
//
// A second process cannot open the same file. The only damage to the file that the package repairs is damaged keys
// (keys.go).
package boltmeta
