// Package management tests random sequences of management operations (fork, truncate, rename, link, retention changes,
// redrive, purge, backup and restore) over several topics, against a model of what every subscription must receive.
// Each operation changes both the model and a deployment, which is the real code on embedded or memory stores in
// simulated time.
//
// Concurrent requests and store faults are covered by tests/sim and tests/system/streams.
package management
