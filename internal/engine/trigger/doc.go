// Package trigger is the use case that sends a subscription's messages to a target, with nothing running while there are none
// (docs/internals/decisions/0041).
//
// Vocabulary: a target is a function, webhook or command, and a call gives it one batch; a dispatcher claims for one trigger,
// calls, and settles; an event asks for a dispatcher; an awake mark in a head tells commits to send none; a dispatcher leads
// while it holds the trigger's lease; the tick sends the events that were missed; a target that keeps failing rests, and gets
// only probes; a suspect is a message that is expected to fail (docs/internals/decisions/0051).
//
// Invariants:
//   - Only what a target has handled is acknowledged. That, and order by key, rest on claims alone: events, marks and leases
//     may be lost, doubled or late.
//   - A dispatcher removes its marks, gives up its lease and looks once more, in that order. So a commit either wakes one that
//     gets the lease, or is seen by that look.
//   - Calls whose claims are live number at most the trigger's concurrency, while clocks agree within a few seconds.
//   - No call begins with a message that has expired, or after this process has purged, truncated, paused or deleted it (stale.go).
//   - A topic without triggers causes no store call here.
//
// Traps: a dispatcher's fields belong to its loop. Work in other goroutines hands back a function, which the loop runs.
//
// Non-goals: the targets' protocols (internal/transport/target); how events travel between processes.
package trigger
