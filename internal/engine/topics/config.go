package topics

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config is the configuration of a topic. Create replaces zero values by defaults.
type Config = record.TopicConfig

// Patch changes a topic's config; nil fields are left unchanged.
type Patch struct {
	// Delays is meta.DelaysIgnored or meta.DelaysAllowed.
	Delays          *string
	DefaultDelay    *time.Duration
	MaxDelay        *time.Duration
	DefaultTTL      *time.Duration
	DedupWindow     *time.Duration
	MaxMessageBytes *int64
	PartitionKey    *string
	// RetentionAge, RetentionBytes and RetentionConsumed bound what the topic keeps; 0 is no bound.
	RetentionAge, RetentionConsumed *time.Duration
	RetentionBytes                  *int64
	// Files is none or meta.FilesParquet, Compaction none or meta.LatestPerKey.
	Files, Compaction *string
	TombstoneGrace    *time.Duration
	CompactUnread     *bool
	// MinSegments, MaxSegments, TargetMessages and TargetBytes make the leader rebalance the topic.
	MinSegments, MaxSegments    *int
	TargetMessages, TargetBytes *int64
	// Attributes are merged into the existing ones; a nil value removes one.
	Attributes map[string]*string
	// If, unless it is nil, decides by the topic as it is whether to change it; its error is returned.
	If func(*record.Topic) error
}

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

// scales reports whether the leader has to rebalance the topic.
func (p Patch) scales() bool {
	return p.MinSegments != nil || p.MaxSegments != nil || p.TargetMessages != nil || p.TargetBytes != nil
}

// Over applies the patch to c. Errors are Invalid and name the field as the API does.
func (p Patch) Over(c Config) (Config, error) {
	set(&c.MinSegments, p.MinSegments)
	set(&c.MaxSegments, p.MaxSegments)
	set(&c.TargetMessages, p.TargetMessages)
	set(&c.TargetBytes, p.TargetBytes)
	if p.Delays != nil {
		c.Delays = cmp.Or(*p.Delays, `""`) // a config without a value is one that was never given any
	}
	set(&c.DefaultDelay, p.DefaultDelay)
	set(&c.MaxDelay, p.MaxDelay)
	set(&c.DefaultTTL, p.DefaultTTL)
	set(&c.DedupWindow, p.DedupWindow)
	set(&c.MaxMessageBytes, p.MaxMessageBytes)
	set(&c.PartitionKey, p.PartitionKey)
	c = p.overHistory(c)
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
