// Package scale is the leader: it splits and merges a topic's segments so that they follow its load.
//
// Vocabulary: a topic is watched while it has a rebalance request, which producers under load put; a sample is the
// stored load of one open segment, a measure a sample brought up to date; a score is load relative to what one segment
// should carry (topics.Policy); a change replaces segments with others that own the same slots: a split one with
// several, a merge several neighbours with one.
//
// Invariants:
//   - A change is one transaction: new heads and descriptors, parents sealed, topic epoch + 1, and the event
//     that describes it. It is conditional on the topic's version and on each parent's, so of two changes of the
//     same segments only one is made, whoever makes them. The leader's changes also depend on its lease.
//   - Open segments tile the ring before and after each change; children own exactly their parents' slots.
//   - The leader keeps no state in memory: loads are in samples, findings in events, and which topics to look at in
//     rebalance requests.
//   - Decisions are a pure function of policy, measures and time.
//
// Non-goals: routing (produce, delay), opening successors to consumers (consume).
package scale
