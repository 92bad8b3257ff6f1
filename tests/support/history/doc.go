// Package history records the calls of clients and their responses, and uses porcupine to check whether a correct
// system could have produced them (linearizability).
//
// An operation whose outcome is unknown is open: it may take effect at any time after its call, or never. A history is
// split into parts that are checked independently, and a violation is a part that no order of its operations explains.
//
// The log model checks each segment as producers and readers see it. The cursor model checks the deliveries of each
// message in each subscription. The lease model checks each lease, and the name model each topic or subscription name.
// The namespace model checks all names together, under renames, links and forks. The admission model checks the seals
// and fencing tokens of each topic, and the window model the truncations and fork cuts of each segment in each topic.
//
// To keep the search short, the models first use what is already known: a message with an unknown outcome was appended
// where it was read, offsets determine the order of appends, and a claim cannot expire early.
//
// The history of a correct system is never rejected, whichever responses were lost. A check that exceeds its time limit
// counts as a violation. The package checks neither liveness, for which tests drain and count, nor the order of
// messages across segments.
package history
