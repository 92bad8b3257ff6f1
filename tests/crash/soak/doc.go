// Package soak runs a server for minutes or hours under mixed load and injected faults, and checks its behavior against
// a ledger kept outside the server. It runs on Linux only, and does not cover power loss (see TestPowerLoss*), AWS
// or performance.
//
// The faults are kills, graceful restarts, pauses (SIGSTOP), a full disk and wall clock jumps. After each fault, a
// probe message must get through soon, with the clock as the fault left it. A round applies load and faults, then
// drains and verifies everything without faults. A fresh topic lives for one round, and a long topic for several.
// Verified messages are forgotten, except for each key's last number, so memory stays bounded. Times are checked
// against the latest time that the server's clock can have shown.
//
// The server is pkg/local in a separate process (testdata/server), built with a standard library whose wall clock the
// test sets, so the product needs no test switch. The data folder is a small file system in a mount namespace that ends
// with the test. If it cannot be mounted, a file size limit simulates the full disk, and the test logs that. The test
// prints its random seed, and a failure prints the faults with their times.
//
// On a full disk, requests that need space are rejected with storage_full (507, retryable), or carry that error in the
// per-message results of a 200 response. Reads, claims, acks, releases, purges and deletions continue.
// A rejected request with an Idempotency-Key may return idempotency_in_progress for up to ten seconds. Writes
// resume within seconds once there is space, without a restart. A server that starts on a full disk serves an existing
// folder and rejects a new one.
//
// When the clock jumps forward, claims and presigned URLs expire and delayed messages arrive correspondingly earlier. A
// producer's sequence (kept for at least 4 minutes) and an Idempotency-Key (ten minutes) may be forgotten, so a request
// that is retried across the jump is stored twice. Deleted data may be removed before its presigned URLs expire.
//
// When the clock jumps back, claims, delays and URLs last correspondingly longer. Compaction, deletion and segment
// cooldowns wait until the clock has caught up, and each commit to a previously written segment needs a read and a
// second attempt. created_at then no longer matches the order of the offsets.
//
// Leases use the monotonic clock. In either direction, no message is lost or redelivered after its ack.
package soak
