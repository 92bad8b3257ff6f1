package settings

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

const (
	retentionAge      = "retention-age"
	retentionBytes    = "retention-bytes"
	retentionConsumed = "retention-consumed"
	compaction        = "compaction"
	tombstoneGrace    = "tombstone-grace"
	compactUnread     = "compact-unread"
	// ResultRetention is the result-lookup of a job queue, which also decides how long it keeps its results.
	ResultRetention = "result-retention"
	resultLookup    = "result-lookup"
)

// IsRetention reports whether a value decides how long stored messages are kept. That includes key compaction.
func IsRetention(name string) bool {
	return slices.Contains([]string{retentionAge, retentionBytes, retentionConsumed, ResultRetention, compaction, tombstoneGrace, compactUnread}, name)
}

// OfRetention returns the values of a retention.
func OfRetention(r record.Retention) Values {
	return Values{retentionAge: encode(r.Age.Seconds()), retentionBytes: encode(r.Bytes), retentionConsumed: encode(r.Consumed.Seconds())}
}

// Shortened returns the sorted names of the changes that can drop messages which v keeps.
func (v Values) Shortened(changes Values) (names []string) {
	compacts := cmp.Or(changes[compaction], v[compaction]) == encode(record.LatestPerKey)
	for name, value := range changes {
		from, _ := strconv.ParseFloat(v[name], 64)
		to, _ := strconv.ParseFloat(value, 64)
		var keepsLess bool
		switch name {
		case retentionAge, retentionBytes, retentionConsumed, ResultRetention: // 0 means no limit
			keepsLess = to != 0 && (from == 0 || to < from)
		case compaction:
			keepsLess = compacts
		case tombstoneGrace:
			keepsLess = compacts && (to < from || v[compaction] != encode(record.LatestPerKey))
		case compactUnread:
			keepsLess = value == "true"
		}
		if keepsLess && value != v[name] {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
