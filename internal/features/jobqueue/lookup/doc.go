// Package lookup says how a job is doing, by the ID that its send returned. It reads the record.JobIndex records that acks, dead
// letters, cancels, promotions and redrives write in their transactions.
//
// Invariants:
//   - A job whose result or dead letter is committed is never reported as finished or removed while its record lasts.
//   - In a job queue, a job is removed only if it would still have the record of any other outcome. Otherwise it is not found.
//   - An ID of which neither a record nor the topic knows is not found, and never finished.
//   - A subscription that does not send its results to the caller's topic looks like one that does not exist.
//   - The package changes no record.
//   - A watcher's scan only selects the jobs to look up. Every reported end comes from a lookup.
//
// Pitfall: a reader can see a part of a transaction, such as the cursor after an ack without the index record. So the absence of
// a record counts only once a transaction of checks has confirmed it.
//
// # The job index
//
// A lookup must need a bounded number of reads, and add little to an ack. So one record holds a run of jobs, under a key that a
// lookup can still compute. The key has a pivot: the offset with the most trailing zero bits among the jobs. A job's pivot is
// therefore its own offset, rounded down or up to a multiple of a power of 2, and one GetAll of at most 10 keys finds it. The
// pivot is one of the jobs, and a job ends only once, so the puts need no condition and cause no conflicts.
//
// A transaction learns the offsets of its appends only from its results, so a second write adds them to the record. If that write
// is lost, the lookup searches the refs around the time of the commit. The records of promotions and redrives outlast their refs,
// so retention completes them first (record.UnlocatedJobs).
//
// Records outlast a seek, because a purge can be one. A record from an earlier round counts only if the job has not run again.
//
// In a job queue, the record of a failure lasts for the retention age of the dead letters, and at most a year. After the lookup time, it counts
// only while the dead letter is stored. Deleting it with that would need a write for each job in purges, discards and retention.
//
// A redrive writes a record for each job, which leads to the job's new message. It counts only for a job that has ended, and not
// otherwise than as a dead letter, because the headers that name the job can be forged.
//
// Rejected alternatives:
//   - A record for each job. A hundred results would not fit into one transaction, and would take 300 write units.
//   - A record for each block of offsets, which every ack updates. Acks that use different cursor records would conflict.
//   - Keys by a run's first offset, found with a query. A lookup might read hundreds of records, and could not confirm that none
//     is being written.
//   - Making the append conditional on a predicted offset. Concurrent acks would fail each other.
//   - Adding the jobs' attempts in the second write, to save a read of the cursor. A wait would overtake that write.
//   - Searching the result topic or the dead letters. The reads would grow with the topic, and a purge of dead letters would
//     change a job's outcome.
//   - Calling an unknown ID finished if the topic has ever removed a segment. Most topics have, and the job may be running in
//     another topic.
//
// # Waits
//
// A process has one watcher for each subscription with waits. Its scan reads the cursors, heads and cancel marks of all awaited
// jobs together, and only the jobs that are not certainly pending are looked up. A scan follows a new request or the result
// topic's signal. Removals, and plain acks outside job queues, send no signal, so there are timed scans too. A client only
// reports how long it has waited, so the backoff is written once, in pace.go.
//
// Rejected alternatives:
//   - A loop for each wait. A thousand of them made 3,400 queries a second.
//   - Scanning the job index. That needs up to 10 keys for each job, and shows neither removals nor all acks.
//   - Passing the ended jobs in the signal. Functions get no signals, and lost ones would need the scan anyway.
//   - A POST with more IDs. Deployed IAM policies would deny it, and each queue would take more of a role's policy.
//   - A stream of outcomes. API Gateway buffers responses.
//   - Long polls on Lambda. A second of a function's time costs about three times as much as a request.
package lookup
