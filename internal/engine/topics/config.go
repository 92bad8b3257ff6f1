package topics

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config is the configuration of a topic. Create replaces zero values by defaults.
type Config = record.TopicConfig

// Defaults is the default config of a topic.
func Defaults() Config {
	return Config{MaxDelay: queue.DefaultMaxDelay, MaxMessageBytes: queue.DefaultMaxMessageBytes, MinSegments: 1}
}

// complete fills in the defaults of a new topic's config, and validates it.
func complete(c Config) (Config, error) {
	defaults := Defaults()
	c.MaxDelay = cmp.Or(c.MaxDelay, defaults.MaxDelay)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, defaults.MaxMessageBytes)
	c.MinSegments = cmp.Or(c.MinSegments, defaults.MinSegments)
	c.Attributes = maps.Clone(c.Attributes)
	return normal(c)
}

// MaxDedupWindow bounds a topic's dedup_window.
const MaxDedupWindow = 7 * 24 * time.Hour

// maxTarget bounds a target; no segment takes as much.
const maxTarget = 1 << 40

// normal validates a config and normalizes it, with times rounded to milliseconds. Errors are Invalid and name the field as
// the API does.
func normal(c Config) (Config, error) {
	c.DefaultDelay, c.MaxDelay = c.DefaultDelay.Round(time.Millisecond), c.MaxDelay.Round(time.Millisecond)
	c.DefaultTTL, c.DedupWindow = c.DefaultTTL.Round(time.Millisecond), c.DedupWindow.Round(time.Millisecond)
	if len(c.Attributes) == 0 {
		c.Attributes = nil
	}
	c, badHistory := normalHistory(c)
	_, badKey := ParseRule("partition_key", c.PartitionKey)
	err := cmp.Or(
		queue.Within("max_delay", c.MaxDelay, time.Millisecond, queue.MaxMaxDelay),
		queue.Within("default_ttl", c.DefaultTTL, 0, queue.MaxTTL),
		queue.Within("dedup_window", c.DedupWindow, 0, MaxDedupWindow),
		queue.Whole("max_message_bytes", c.MaxMessageBytes, 1, queue.MaxInlineMessageBytes),
		queue.Whole("scaling.min_segments", c.MinSegments, 1, queue.MaxSegments),
		queue.Whole("scaling.target_messages_per_second", c.TargetMessages, 0, maxTarget),
		queue.Whole("scaling.target_bytes_per_second", c.TargetBytes, 0, maxTarget),
		badKey, badHistory, queue.ValidateEntries("attributes", c.Attributes, queue.MaxAttributes, queue.MaxAttributesBytes),
	)
	switch {
	case err != nil:
		return c, err
	case c.Delays != "" && c.Delays != record.DelaysIgnored && c.Delays != record.DelaysAllowed:
		return c, queue.Invalid("delays", nil, "must be %s or %s", record.DelaysIgnored, record.DelaysAllowed)
	case c.Delays == record.DelaysIgnored && c.DefaultDelay > 0:
		return c, queue.Invalid("delays", nil, "cannot be %s while default_delay is above 0; set that to 0 as well", record.DelaysIgnored)
	case c.DefaultDelay < 0 || c.DefaultDelay > c.MaxDelay:
		return c, queue.Invalid("default_delay", queue.Bound(c.DefaultDelay, 0, c.MaxDelay).Seconds(),
			"must be 0 to the topic's max_delay of %s seconds", queue.Plain(c.MaxDelay.Seconds()))
	case c.MaxSegments != 0 && (c.MaxSegments < c.MinSegments || c.MaxSegments > queue.MaxSegments):
		return c, queue.Invalid("scaling.max_segments", queue.Bound(c.MaxSegments, c.MinSegments, queue.MaxSegments),
			"must be min_segments (%d) to %d, or 0 for the default, not %d", c.MinSegments, queue.MaxSegments, c.MaxSegments)
	case c.Delays == record.DelaysIgnored:
		c.Delays = "" // the default, which a default_delay above 0 may replace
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
	setWord(&c.Delays, p.Delays)
	setSeconds(&c.DefaultDelay, p.DefaultDelay)
	setSeconds(&c.MaxDelay, p.MaxDelay)
	setSeconds(&c.DefaultTTL, p.DefaultTTL)
	setSeconds(&c.DedupWindow, p.DedupWindow)
	set(&c.MaxMessageBytes, p.MaxMessageBytes)
	set(&c.PartitionKey, p.PartitionKey)
	if s := p.Scaling; s != nil {
		set(&c.MinSegments, s.MinSegments)
		set(&c.MaxSegments, s.MaxSegments)
		set(&c.TargetMessages, s.TargetMessagesPerSecond)
		set(&c.TargetBytes, s.TargetBytesPerSecond)
	}
	if r := p.Retention; r != nil {
		setSeconds(&c.Retention.Age, r.Age)
		set(&c.Retention.Bytes, r.Bytes)
		setSeconds(&c.Retention.Consumed, r.Consumed)
	}
	setWord(&c.Files, p.Files)
	if p.Compaction != nil && *p.Compaction != c.Compaction {
		// Turning compaction on or off resets the settings that depend on it.
		setWord(&c.Compaction, p.Compaction)
		c.TombstoneGrace, c.CompactUnread = 0, false
		if c.Compaction == record.LatestPerKey {
			c.TombstoneGrace = queue.DefaultTombstoneGrace
		}
	}
	setSeconds(&c.TombstoneGrace, p.TombstoneGrace)
	set(&c.CompactUnread, p.CompactUnread)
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
	return normal(c)
}

func set[T any](field *T, value *T) {
	if value != nil {
		*field = *value
	}
}

func setSeconds(field *time.Duration, seconds *float64) {
	if seconds != nil {
		*field = amount.FromSeconds(*seconds)
	}
}

// setWord sets an enumerated setting. In a config the empty string means "not set", so an explicit empty value is
// replaced by one that fails validation.
func setWord(field, word *string) {
	if word != nil {
		*field = cmp.Or(*word, `""`)
	}
}

// differences lists the fields in which an existing config differs from the requested one: "min_segments: 4, not 1".
func differences[T any](have, want T) []string {
	return differing("", reflect.ValueOf(have), reflect.ValueOf(want))
}

func differing(within string, h, w reflect.Value) (out []string) {
	for i := range h.NumField() {
		name, _, _ := strings.Cut(h.Type().Field(i).Tag.Get("json"), ",")
		switch {
		case reflect.DeepEqual(h.Field(i).Interface(), w.Field(i).Interface()):
		case h.Field(i).Kind() == reflect.Struct:
			out = append(out, differing(within+name+".", h.Field(i), w.Field(i))...)
		default:
			out = append(out, within+name+": "+shown(h.Field(i))+", not "+shown(w.Field(i)))
		}
	}
	return out
}

// shown formats a field's value, shortened if it is long.
func shown(v reflect.Value) string {
	const most = 200
	text := fmt.Sprint(v)
	switch {
	case text == "", text == "map[]", text == "[]":
		return "unset"
	case v.Kind() == reflect.String:
		text = strconv.Quote(text)
	}
	if len(text) > most {
		return strings.ToValidUTF8(text[:most], "") + "…"
	}
	return text
}
