package sim

import "testing"

func TestSeedsFailovers(t *testing.T) {
	runSeeds(t, Options{Workload: failoverWorkload}, 8,
		"promotions whose old primary refuses connections", "promotions whose old primary is silent",
		"promotions whose old primary serves requests", "restarts of the primary", "systems rebuilt",
		"commits visible without the standby", "commits that waited for the standby", "notifications from an old primary",
		"requests to a silent primary", "requests served by an old primary", "requests of a replaced system",
		"appends lost", "pages lost", "segments lost", "claims lost", "acknowledged messages lost",
		"stale receipts of IDs that are claimed again", "pages compacted without the standby",
		"messages forwarded", "outbox batches", "outboxes stopped by a loss",
		"limited claims of retries", "append calls with a response", "claim calls with a response", "ping calls with a response",
		"readers rewound", "members rewound", "members fenced", "readers that return to an old primary",
	)
}
