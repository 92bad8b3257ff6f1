package reconcile

import (
	"cmp"
	"fmt"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// topicLosses returns a warning for each declared setting besides the retention with which the topic keeps fewer messages than it does now.
func (r *resource) topicLosses(have, want client.TopicConfig) (warnings []string) {
	add := func(key, from, to, consequence string) {
		warnings = append(warnings, fmt.Sprintf("%s: the topic %s will keep fewer messages, because %s changes from %s to %s: %s",
			r.Where(), r.name, key, from, to, consequence))
	}
	if isPositive(want.DefaultTTL) && (!isPositive(have.DefaultTTL) || *want.DefaultTTL < *have.DefaultTTL) {
		add("default-ttl", formatLimit(have.DefaultTTL, "none"), units.FormatPeriod(want.DefaultTTL), "new messages expire after that time, read or not")
	}
	compacted := orEmpty(have.Compaction) == client.CompactionLatestPerKey
	switch {
	case orEmpty(cmp.Or(want.Compaction, have.Compaction)) != client.CompactionLatestPerKey:
		return warnings
	case !compacted:
		add("compaction", client.CompactionNone, client.CompactionLatestPerKey, "all but the latest message of each key are deleted")
	case want.TombstoneGrace != nil && have.TombstoneGrace != nil && *want.TombstoneGrace < *have.TombstoneGrace:
		add("tombstone-grace", units.FormatPeriod(have.TombstoneGrace), formatLimit(want.TombstoneGrace, "0s"),
			"older tombstones are deleted, so a slow reader can miss the deletion of a key")
	}
	if isTrue(want.CompactUnread) && !isTrue(have.CompactUnread) {
		add("compact-unread", "false", "true", "compaction also deletes messages that a subscription has not finished")
	}
	return warnings
}

func formatLimit(seconds *float64, zero string) string {
	if !isPositive(seconds) {
		return zero
	}
	return units.FormatPeriod(seconds)
}

func isTrue(b *bool) bool { return b != nil && *b }
