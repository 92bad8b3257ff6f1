// Package management tests random sequences of management operations (fork, truncate, rename, link, retention changes, redrive,
// purge, backup and restore) over several topics, against a model of what every subscription must receive.
//
// Vocabulary: the model is plain data that says what topics hold; a deployment is the real code on real or in-memory stores, in
// simulated time; an operation changes both.
//
// Non-goals: concurrent requests and store faults, which tests/sim and tests/system/streams cover.
package management
