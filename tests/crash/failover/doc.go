// Package failover tests several server processes on one PostgreSQL database while processes are killed, frozen or cut off from
// each other, and while the database stops or fails over to its standby. A second kill loop tests the outbox, also on embedded
// storage. TestProcedures runs routine maintenance under quiet traffic. The tests have the build tag postgres.
//
// It does not test two primaries at once, or power loss.
package failover
