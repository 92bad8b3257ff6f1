// Package archive tests that archived segments are found by everything that needs them: subscriptions, seeks, log
// reads, listings, statuses and topic deletion.
//
// Archiving itself is tested in internal/engine/topics.
package archive
