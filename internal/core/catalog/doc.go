// Package catalog resolves a topic's name to its Map: a cached snapshot of the topic with its segments and subscriptions. It is
// all that sending and receiving messages need to know about topics. Package topics creates and changes them, and depends on
// this package.
//
// Start with Map and Service.Open. The other methods of Service fall into three groups:
//   - Reading past the cache, by ID or for one subscription: Reload, Refresh, OpenID and ReloadFor. A writer calls Invalidate.
//   - Reading what belongs to a Map but is not in it: Heads, DeadLetterTopic, Retained and the archived segments.
//   - The few writes that messages cause: requests for background work (ObserveCommit, RequestRebalance, ReportThrottling),
//     notes about delayed messages (ExpectDelayed), and UpdateAdvisory. Archive keeps Maps small.
//
// A name points to a topic's immutable ID, and the slot ranges of a Map's open segments tile the ring exactly.
//
// Pitfalls:
//   - All segments that a split or merge creates have the topic's next epoch. If the newest segment of a Map has a
//     different epoch than the topic record, the Map was read during a change and is read again. Tests that create
//     segments by hand must follow this rule.
//   - The records of a Map are not read as a snapshot, so it may lack segments that the store has, even between two
//     that it contains. A predecessor that the Map lacks is gone only if the store lacks it too.
package catalog
