package topics

import (
	"cmp"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config is the configuration of a topic. Create replaces zero values by defaults.
type Config = record.TopicConfig

// Defaults returns the default config of a topic.
func Defaults() Config {
	return Config{MaxDelay: queue.DefaultMaxDelay, MaxMessageBytes: queue.DefaultMaxMessageBytes, MinSegments: 1}
}

// completeConfig fills in the defaults of a new topic's config, and validates it.
func completeConfig(c Config) (Config, error) {
	defaults := Defaults()
	c.MaxDelay = cmp.Or(c.MaxDelay, defaults.MaxDelay)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, defaults.MaxMessageBytes)
	c.MinSegments = cmp.Or(c.MinSegments, defaults.MinSegments)
	c.Attributes = maps.Clone(c.Attributes)
	return normalizeConfig(c)
}

// MaxDedupWindow bounds a topic's dedup_window.
const MaxDedupWindow = 7 * 24 * time.Hour

// maxTarget bounds the scaling targets. It is far above what any segment can carry.
const maxTarget = 1 << 40

// normalizeConfig validates a config and returns its canonical form, with durations rounded to milliseconds. Errors are
// Invalid and name the field as the API does.
func normalizeConfig(c Config) (Config, error) {
	c.DefaultDelay, c.MaxDelay = c.DefaultDelay.Round(time.Millisecond), c.MaxDelay.Round(time.Millisecond)
	c.DefaultTTL, c.DedupWindow = c.DefaultTTL.Round(time.Millisecond), c.DedupWindow.Round(time.Millisecond)
	if len(c.Attributes) == 0 {
		c.Attributes = nil
	}
	c, storageErr := normalizeStorage(c)
	_, keyErr := queue.ParseKeyRule("partition_key", c.PartitionKey)
	err := cmp.Or(
		queue.Within("max_delay", c.MaxDelay, time.Millisecond, queue.MaxMaxDelay),
		queue.Within("default_ttl", c.DefaultTTL, 0, queue.MaxTTL),
		queue.Within("dedup_window", c.DedupWindow, 0, MaxDedupWindow),
		queue.Whole("max_message_bytes", c.MaxMessageBytes, 1, queue.MaxInlineMessageBytes),
		ValidateMaxBacklog(c.MaxBacklogBytes),
		queue.Whole("scaling.min_segments", c.MinSegments, 1, queue.MaxSegments),
		queue.Whole("scaling.target_messages_per_second", c.TargetMessages, 0, maxTarget),
		queue.Whole("scaling.target_bytes_per_second", c.TargetBytes, 0, maxTarget),
		keyErr, storageErr, queue.ValidateEntries("attributes", c.Attributes, queue.MaxAttributes, queue.MaxAttributesBytes),
	)
	switch {
	case err != nil:
		return c, err
	case c.Delays != "" && c.Delays != record.DelaysIgnored && c.Delays != record.DelaysAllowed:
		return c, queue.Invalid("delays", nil, "must be %s or %s", record.DelaysIgnored, record.DelaysAllowed)
	case c.DefaultDelay < 0 || c.DefaultDelay > c.MaxDelay:
		return c, queue.Invalid("default_delay", queue.Bound(c.DefaultDelay, 0, c.MaxDelay).Seconds(),
			"must be 0 to the topic's max_delay of %s seconds", queue.Plain(c.MaxDelay.Seconds()))
	case c.MaxSegments != 0 && (c.MaxSegments < c.MinSegments || c.MaxSegments > queue.MaxSegments):
		return c, queue.Invalid("scaling.max_segments", queue.Bound(c.MaxSegments, c.MinSegments, queue.MaxSegments),
			"must be min_segments (%d) to %d, or 0 for the default, not %d", c.MinSegments, queue.MaxSegments, c.MaxSegments)
	}
	return c, nil
}

// changesScaling reports whether the leader has to rebalance the topic after the patch.
func changesScaling(p *wire.TopicPatch) bool {
	return p.Scaling != nil && *p.Scaling != (wire.Scaling{})
}

// PatchConfig returns c with the settings of p applied, validated and normalized. Nil fields of p change nothing.
//
// Errors: Invalid, with the field named as in the API.
func PatchConfig(c Config, p wire.TopicPatch) (Config, error) {
	switch {
	case p.Compaction == nil, *p.Compaction == c.Compaction:
		p.Compaction = nil
	case *p.Compaction == record.LatestPerKey: // turning compaction on or off resets the settings that depend on it
		c.TombstoneGrace, c.CompactUnread = queue.DefaultTombstoneGrace, false
	default:
		c.TombstoneGrace, c.CompactUnread = 0, false
	}
	applySettings(TopicSettings(&c, &p))
	// A later default_delay is accepted, and suspends the setting.
	if p.Delays != nil && c.Delays == record.DelaysIgnored && c.DefaultDelay > 0 {
		return c, queue.Invalid("delays", nil, "cannot be %s while default_delay is above 0; set that to 0 as well", record.DelaysIgnored)
	}
	attributes := make(map[string]string, len(c.Attributes)+len(p.Attributes))
	maps.Copy(attributes, c.Attributes)
	for name, value := range p.Attributes {
		if value == nil {
			delete(attributes, name)
		} else {
			attributes[name] = *value
		}
	}
	c.Attributes = attributes
	return normalizeConfig(c)
}

// Retention bounds what a topic keeps.
type Retention = record.Retention

// KeepAll is the Retention.Age that makes Create ignore the deployment's default retention and keep everything.
const KeepAll time.Duration = -1

// none turns off the settings files and compaction.
const none = "none"

// normalizeStorage is the part of normalizeConfig for retention, compaction and files.
func normalizeStorage(c Config) (Config, error) {
	c.TombstoneGrace = c.TombstoneGrace.Round(time.Millisecond)
	var filesErr, compactionErr, retentionErr error
	c.Files, filesErr = normalizeChoice("files", c.Files, record.FilesParquet)
	c.Compaction, compactionErr = normalizeChoice("compaction", c.Compaction, record.LatestPerKey)
	c.Retention, retentionErr = NormalizeRetention(c.Retention)
	err := cmp.Or(filesErr, compactionErr, retentionErr, queue.Within("tombstone_grace", c.TombstoneGrace, 0, queue.MaxTTL))
	switch compacted := c.Compaction == record.LatestPerKey; {
	case err != nil:
		return c, err
	case !compacted && c.TombstoneGrace > 0:
		return c, queue.Invalid("tombstone_grace", nil, "needs compaction %s", record.LatestPerKey)
	case !compacted && c.CompactUnread:
		return c, queue.Invalid("compact_unread", nil, "needs compaction %s", record.LatestPerKey)
	case compacted && c.Retention.Consumed > 0:
		return c, queue.Invalid("retention.consumed", 0,
			"must be 0 with compaction %s, which keeps the newest message of each key for later readers", record.LatestPerKey)
	}
	return c, nil
}

// normalizeChoice validates a setting that is either none or other. none is stored as the empty string.
func normalizeChoice(field, have, other string) (string, error) {
	switch have {
	case "", none:
		return "", nil
	case other:
		return other, nil
	}
	return have, queue.Invalid(field, nil, "must be %s or %s", none, other)
}

// NormalizeRetention validates a retention and rounds its durations to milliseconds. Errors are Invalid and name the
// field as the API does.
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
		return r, queue.Invalid("retention.consumed", nil,
			"must be below retention.age (%s seconds), which drops messages whether they were consumed or not",
			queue.Plain(r.Age.Seconds()))
	}
	return r, nil
}

// ParseRetention parses a retention such as "7d", "100GB", "7d,100GB" or "age=7d,bytes=100GB,consumed=1h". "forever",
// "0" and "" keep everything. Errors are Invalid.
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
			r.Age, err = amount.Retention(value)
		case "bytes":
			r.Bytes, err = amount.Size(value)
		case "consumed":
			r.Consumed, err = amount.Retention(value)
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

// withDefaultRetention applies the deployment's retention to a new topic that has none. Topics with key compaction are
// exempt, because retention would drop keys that are never updated.
func (s *Service) withDefaultRetention(c Config) Config {
	if c.Retention == (Retention{}) && c.Compaction == "" {
		c.Retention = s.retention
	}
	return c
}
