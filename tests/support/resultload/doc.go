// Package resultload has two loads for tests that inject faults, in real or simulated time. Both send jobs while they split the job topic
// and the result topic, seal the jobs, and run workers that fail, abandon claims and acknowledge late. They use only the HTTP API, and retry
// through any outage.
//
// [Load] is a backfill, some of whose jobs are delayed or expire. Its Verify compares the result topic, the dead-letter topic, lookups, the
// totals and the completion topic with each other, and with what the clients have seen.
//
// [QueueLoad] runs on a job queue with a limit per key. Its jobs also report progress, are retried, and are cancelled in every state. Its
// Verify also checks each response about a job against all others, and that no key has exceeded its limit.
package resultload
