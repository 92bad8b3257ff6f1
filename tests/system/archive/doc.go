// Package archive tests that everything that needs archived segments finds them: subscriptions, seeks, log reads, listings,
// statuses and the deletion of their topic.
//
// Non-goals: how segments are archived (internal/engine/topics).
package archive
