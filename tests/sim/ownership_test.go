package sim

import "testing"

// TestSeedsOwnership checks the queue workload while calls between instances fail in every way.
func TestSeedsOwnership(t *testing.T) {
	runSeeds(t, Options{Often: []string{Ownership, Groups}}, 3,
		"append calls with a response", "append calls with fault refused", "append calls with fault lost", "append calls with fault late",
		"calls that arrive twice", "calls that arrive minutes late", "calls served after their sender gave up", "calls to a dead owner",
		"inbound partitions", "outbound partitions", "two-way partitions", "calls blocked by a partition", "responses blocked by a partition",
		"owners killed during a call", "owners frozen during a call", "connections closed during a call", "segments with several owners",
		"topics changed during a failed call", "claim calls with a response", "claim calls with fault lost", "ack calls with a response",
		"ack calls with fault lost", "messages reverted by claim", "messages reverted by serve-claim", "end-wait calls with a response",
	)
}

func TestSeedsOwnershipWithFloods(t *testing.T) {
	runSeeds(t, Options{Often: []string{Ownership, Floods}}, 1, "append calls with a response", "claim calls with a response")
}

func TestSeedsOwnershipWithStreams(t *testing.T) {
	runSeeds(t, Options{Streams: true, Often: []string{Ownership, Groups}}, 2, "append calls with a response", "append calls with fault lost")
}

// TestSeedsCluster runs the real members, which must assign owners and reach them for any call to be made.
func TestSeedsCluster(t *testing.T) {
	runSeeds(t, Options{Often: []string{Cluster, Groups}}, 2,
		"append calls with a response", "claim calls with a response", "ack calls with a response", "ping calls with a response",
		"calls blocked by a partition", "owners killed during a call", "owners frozen during a call", "leave",
	)
}

// The workload with forwards is the one that sends dedup IDs.
func TestSeedsOwnershipWithDeduplication(t *testing.T) {
	runSeeds(t, Options{Workload: forwardWorkload, Often: []string{Ownership}}, 2, "append calls with a response", "append calls with fault lost")
}
