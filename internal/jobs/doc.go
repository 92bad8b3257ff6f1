// Package jobs does the work that no call waits for: it promotes delayed messages that no claim has
// promoted, splits and merges segments, carries on redrives, merges small objects, and deletes what nothing refers to any more.
//
// Vocabulary: the backstop is that promotion; a review reads the delayed messages of all topics; a fleet is any number of
// processes on the same stores, and its leader the one of them that holds the lease and does the work for all.
//
// Invariants:
//   - Claims promote what is due first, in any process, and as much as they take; each process promotes the rest
//     (delay.Service.PromoteLeft). So consumers depend neither on the backstop nor on the leader: without them only
//     messages that nobody claims are promoted late.
//   - The leader saves work; correctness does not depend on it. If two processes work at the same time, each write's
//     conditions protect them from each other.
//   - A process that does not lead makes one read per LeaseTTL, and keeps nothing in memory.
//
// In a fleet nobody sees the others' writes, so a schedule alone would miss entries. The leader reviews all
// topics each minute instead, like the scheduled function of the deployment in AWS, and in between promotes what the
// review found at its time: on a topic that nobody claims a message is promoted at most FleetScanInterval
// late; after a leader was killed, at most twice LeaseTTL later than that.
//
// Non-goals: waiting for a lease in calls; sharing the work between the processes.
package jobs
