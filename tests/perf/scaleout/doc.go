// Package scaleout measures what several servers achieve on one topic, with and without segment ownership.
//
// postgres_test.go runs real servers on PostgreSQL, and has the build tag postgres. simulated_test.go runs up to 32 servers
// in simulated time, each with a CPU of its own. By default both run one small case. With SPILLWAY_SCALEOUT=full they run
// all cases, and with -update they also write the tables of docs/internals/performance.md.
package scaleout
