package topics

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Retention bounds what a topic keeps.
type Retention = record.Retention

// KeepAll as Retention.Age has Create keep everything although the deployment has a default retention.
const KeepAll time.Duration = -1

// none is the value that turns the settings files and compaction off.
const none = "none"

// normalHistory is the part of normal for what is kept, and in which form.
func normalHistory(c Config) (Config, error) {
	c.TombstoneGrace = c.TombstoneGrace.Round(time.Millisecond)
	var badFiles, badCompaction, badRetention error
	c.Files, badFiles = choice("files", c.Files, record.FilesParquet)
	c.Compaction, badCompaction = choice("compaction", c.Compaction, record.LatestPerKey)
	c.Retention, badRetention = NormalizeRetention(c.Retention)
	err := cmp.Or(badFiles, badCompaction, badRetention, queue.Within("tombstone_grace", c.TombstoneGrace, 0, queue.MaxTTL))
	switch compacted := c.Compaction == record.LatestPerKey; {
	case err != nil:
		return c, err
	case !compacted && c.TombstoneGrace > 0:
		return c, queue.Invalid("tombstone_grace", nil, "needs compaction %s", record.LatestPerKey)
	case !compacted && c.CompactUnread:
		return c, queue.Invalid("compact_unread", nil, "needs compaction %s", record.LatestPerKey)
	case compacted && c.Retention.Consumed > 0:
		return c, queue.Invalid("retention.consumed", 0, "must be 0 with compaction %s, which keeps the newest message of each key for later readers", record.LatestPerKey)
	}
	return c, nil
}

// choice is one of two words, of which none is stored as nothing.
func choice(field, have, other string) (string, error) {
	switch have {
	case "", none:
		return "", nil
	case other:
		return other, nil
	}
	return have, queue.Invalid(field, nil, "must be %s or %s", none, other)
}

// NormalizeRetention validates a retention, with times rounded to milliseconds. Errors are Invalid and name the field as the API
// does.
func NormalizeRetention(r Retention) (Retention, error) {
	r.Age, r.Consumed = r.Age.Round(time.Millisecond), r.Consumed.Round(time.Millisecond)
	for _, f := range []struct {
		field string
		d     time.Duration
	}{{"retention.age", r.Age}, {"retention.consumed", r.Consumed}} {
		if f.d != 0 && (f.d < queue.MinRetention || f.d > queue.MaxTTL) {
			return r, queue.Invalid(f.field, queue.Bound(f.d, queue.MinRetention, queue.MaxTTL).Seconds(), "must be %s to %s seconds, or 0 for no limit, not %s",
				queue.Plain(queue.MinRetention.Seconds()), queue.Plain(queue.MaxTTL.Seconds()), queue.Plain(f.d.Seconds()))
		}
	}
	switch {
	case r.Bytes != 0 && (r.Bytes < queue.MinRetentionBytes || r.Bytes > queue.MaxRetentionBytes):
		return r, queue.Invalid("retention.bytes", queue.Bound(r.Bytes, queue.MinRetentionBytes, queue.MaxRetentionBytes),
			"must be %d to %d, or 0 for no limit, not %d", queue.MinRetentionBytes, int64(queue.MaxRetentionBytes), r.Bytes)
	case r.Age > 0 && r.Consumed >= r.Age:
		return r, queue.Invalid("retention.consumed", nil, "must be below retention.age (%s seconds), which drops messages whether they were consumed or not",
			queue.Plain(r.Age.Seconds()))
	}
	return r, nil
}

// ParseRetention reads a retention as people write it: "7d", "100GB", "7d,100GB" or "age=7d,bytes=100GB,consumed=1h"; "forever" or
// nothing keeps everything. Errors are Invalid.
func ParseRetention(text string) (r Retention, err error) {
	if text == "" || text == "0" || text == amount.Forever {
		return r, nil
	}
	given := make(map[string]bool)
	for part := range strings.SplitSeq(text, ",") {
		name, value, named := strings.Cut(strings.TrimSpace(part), "=")
		if !named {
			name, value = "age", name
			if _, err := amount.Duration(value); err != nil {
				name = "bytes"
			}
		}
		switch name {
		case "age":
			r.Age, err = amount.Kept(value)
		case "bytes":
			r.Bytes, err = amount.Size(value)
		case "consumed":
			r.Consumed, err = amount.Kept(value)
		default:
			err = fmt.Errorf("%q is not age, bytes or consumed", name)
		}
		if err != nil && !named && name == "bytes" {
			err = fmt.Errorf("%q is neither an age nor a size", value)
		}
		if err == nil && given[name] {
			err = fmt.Errorf("%s is given twice", name)
		}
		if err != nil {
			return r, queue.Invalid("retention", nil, "%v; write it as 7d, 100GB or 7d,100GB,consumed=1h", err)
		}
		given[name] = true
	}
	return NormalizeRetention(r)
}

// withDefault gives a new topic the retention of the deployment unless it has its own. Topics that keep the newest message of
// each key get none, as it would drop keys that do not change.
func (s *Service) withDefault(c Config) Config {
	if c.Retention == (Retention{}) && c.Compaction == "" {
		c.Retention = s.retention
	}
	return c
}
