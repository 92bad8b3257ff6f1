// Package scale splits and merges a topic's segments so that their number follows its load. Run does this automatically
// under the leader lease. Split and Merge do it on request. Renew replaces segments after a restore, so that message IDs
// are not used twice.
//
// The leader watches a topic while the topic has a rebalance request, which producers write under load. Each run
// measures the open segments, scores their load against the target of catalog.Policy, decides on changes, and stores the
// measurements as samples for the next run. A segment with a sustained throttle report is split whatever its load.
//
// Invariants:
//   - A change is one transaction. It creates the children's heads and descriptors, seals the parents, increments the
//     topic's epoch and records an event, unless it is a renewal. It is conditional on the versions of the topic and of
//     each parent, so only one of two competing changes succeeds. The leader's changes are also conditional on its lease.
//   - The open segments tile the ring before and after each change, and children own exactly their parents' slots.
//   - The leader keeps no state in memory: loads are stored in samples, hot slots in events, and the watched topics in
//     rebalance requests.
//   - Decisions are a pure function of the policy, the measurements and the time.
//
// Routing messages to the new segments is up to packages produce and delay. Package consume decides when consumers may
// move on to them.
package scale
