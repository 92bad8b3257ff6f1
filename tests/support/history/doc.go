// Package history records what clients called and what they were answered, and checks by models whether a correct system
// could have answered so (linearizability, searched for by porcupine).
//
// Vocabulary: an operation is one call of a client, with its start and end; it is open if its outcome is unknown: it may
// have taken effect at any time since, or never. A history is the operations of a run. A part is what can be checked by
// itself. A violation is a part that no order of its operations explains.
//
// The models: log, a segment as producers and readers see it (a part is a segment); cursor, a subscription's
// deliveries (a part is one message in one subscription); lease (a part is a lease's name); name, the name of a topic or
// subscription (a part is a name); namespace, all names under renames, links and forks (one part); gate, seals and fences (a
// part is a topic); window, truncations and the cuts of forks (a part is one segment in one topic).
//
// To keep the search short, what is known otherwise is used first: a message of unknown outcome that was read was appended
// there, offsets give the order of appends, and a claim cannot end before its time.
//
// Invariants: a history of a correct system is never rejected, whatever was lost; a check that takes too long is a
// violation, not a pass.
//
// Non-goals: that something happens eventually (tests drain and count), the order of messages across segments.
package history
