// Package results runs the backfill and the job queue of tests/support/resultload on each deployment profile, in simulated time. Processes crash
// between store calls, and calls fail before and after they take effect. Every job must have one outcome, the totals must be exact,
// and the end must be announced once.
//
// TestRandomJobOperations has no faults, but purges and seeks, and compares each response with a model of the jobs.
//
// SPILLWAY_JOBS sets the number of jobs in the loads. tests/crash/kill and tests/crash/failover run the same ones on real processes.
package results
