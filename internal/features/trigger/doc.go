// Package trigger pushes a subscription's messages to a target (a function, webhook, command or topic), and runs nothing
// while there are no messages.
//
// A commit makes the Waker send an Event, and the event starts a dispatcher. The dispatcher claims messages, calls the
// target with one batch per call, and settles the messages. Under load it takes the trigger's lease and writes awake
// marks into the segment heads, which tell commits not to send further events. A periodic tick makes up for lost
// events. See docs/internals/triggers.md#dispatchers.
//
// A dispatcher (dispatch.go, and its loop in lead.go) coordinates parts that each own their state:
//   - Lease and wake-up: topicView, lease, headWatcher and taskRunner, none of which needs a subscription.
//   - The claim loop: claimer turns messages into jobs, caller delivers them, and settler acknowledges or releases them.
//     cancelWatcher ends the calls of cancelled jobs.
//   - The claims of others: foreignClaims and, for an asynchronous trigger, runningJobs count them towards the concurrency. settled.go
//     says how a dispatcher learns that they have ended. starts.go and start_limit.go handle a target that leaves its jobs unstarted.
//   - Outages of the store: participant and the rest of outage.go keep running calls from being delivered again.
//   - Failures: targetHealth puts a target that keeps failing into a cooldown, in which prober chooses its messages
//     (probe.go, sweep.go and neighbors.go). suspects and split.go keep bad messages from delaying good ones, and refusalLimit
//     follows a target that admits only some calls. All of these decide only which messages go first, and how many, so skip them on a first reading.
//     docs/internals/triggers.md#bad-messages-and-outages says why each exists.
//
// To follow exactly-once forwarding, read topic_target.go, forwarder.go and forwarder_step.go. They use none of these parts.
//
// A topic's forwards and SNS subscribers share one fan-out dispatcher (fanout.go, docs/internals/triggers.md#fan-out). It appends
// the messages for those that have caught up without any claim (fanout_commit.go), and hosts an ordinary dispatcher for each of
// the others. That leaves marks, events and the last poll to its host (host.go), and returns its subscriber once that has caught
// up (handback.go).
//
// Invariants:
//   - A message is acknowledged only after the target has handled it. This guarantee and the order within a key depend
//     on claims alone: events, marks and leases may be lost, duplicated or late.
//   - A forwarded message is appended exactly once, because the same transaction acknowledges it (forwarder.go) or
//     advances its cursor group (fanout_commit.go), or because the group lists the append until it knows the outcome
//     (fanout_pending.go).
//   - Before it exits, a dispatcher removes its marks, releases its lease and polls once more, in that order. So a
//     commit either wakes a dispatcher that can get the lease, or is seen by that last poll.
//   - The number of calls and jobs with live claims never exceeds the trigger's concurrency, provided that clocks agree within a
//     few seconds.
//   - No call starts with a message that has expired, or that this process has purged, truncated, paused or deleted
//     (stale.go).
//   - A topic without triggers causes no store call in this package.
//
// Only a dispatcher's own loop may access its parts. Work in other goroutines returns a function, which the loop runs
// (see taskRunner).
//
// The protocols of the targets are in internal/transport/target. Hooks.Wake carries events between processes.
package trigger
