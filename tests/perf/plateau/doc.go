// Package plateau tests that the tables and the throughput of a PostgreSQL deployment stay flat under continuous load with
// retention. The test has the build tag postgres, and `make test SUITE=soak-postgres` runs it for an hour.
//
// A deployment deletes a message no sooner than 80 minutes after it was produced (queue.CompactAge and queue.GracePeriod), and
// keeps some records for a week. So an hour of real time would only show the warm-up. Instead of shortening these periods, the test
// advances the servers' clock by six hours after each round of load. For that it assembles the servers in its own process.
// PostgreSQL, and in particular autovacuum, runs in real time.
package plateau
