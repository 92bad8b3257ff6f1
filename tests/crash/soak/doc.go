// Package soak runs a server for minutes or hours under a load of every kind and under faults of every kind, and holds
// what it does against a record kept outside of it.
//
// Vocabulary: a fault is what is done to the server: a kill, an ordered restart, a stop (SIGSTOP), a full disk, a jump
// of its wall clock; the shift is how far that clock is off; a round is load with faults, then a rest without any in
// which everything is drained and verified, and then forgotten; a fresh topic lives for one round, a long one
// for many; a probe is one message that must go through soon after each fault, with the clock as the fault left it.
//
// How: the server is pkg/local in a process of its own (testdata/server), whose standard library has a wall clock that
// the test sets: no switch in the product. The data folder is a small file system of its own, mounted in a mount
// namespace that ends with the test; where neither root nor user namespaces may mount one, a limit of the process's
// file size stands in for the full disk, and the test says so. What is at random comes from a seed that is
// printed, and a failure prints the faults with their times.
//
// Invariants: times are judged by the server's own clock, at the most that it can have shown. Memory is bounded
// however long it runs: what was verified is forgotten but for the keys' last numbers.
//
// What a full disk does: whatever needs room is refused with storage_full (507, retryable), or has that error in an answer 200 that has
// a result for each message. Reads go on; claims, acks and releases do as long as meta.db has free pages. A refused call under an
// Idempotency-Key may be answered idempotency_in_progress for up to ten seconds. Writes go on within seconds of there being
// room, without a restart. A start on a full disk serves a folder that was used, and refuses a new one.
//
// What a clock that is set forward does: claims end and delayed messages come earlier by as much, and presigned URLs end. A producer's
// sequence (4 minutes at least) and an Idempotency-Key (ten) may be forgotten, so that a call repeated across the change is stored twice.
// Deleted bytes may go before the URLs that were given out for them end. Set back: claims, delays and URLs last longer by as much,
// compaction, deletion and the cooldown of segments wait until the clock has caught up, and each commit to a segment that was written
// to before takes a read and a second try. created_at then no longer follows the order, which offsets say. Leases go by the monotonic
// clock. Either way nothing is lost, and nothing comes back after its ack.
//
// Non-goals: power loss (the drivers' own tests), AWS, speed; other systems than Linux.
package soak
