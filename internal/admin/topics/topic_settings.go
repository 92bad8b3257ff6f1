package topics

import (
	"cmp"
	"reflect"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicSettings is the table of a topic's settings, with the fields of c and api. The attributes are not in it, because a
// patch merges them. It allocates the groups of api that are nil. Help lists the flags of a group in this order.
func TopicSettings(c *Config, api *wire.TopicPatch) []Setting {
	api.Retention, api.Scaling = cmp.Or(api.Retention, new(wire.Retention)), cmp.Or(api.Scaling, new(wire.Scaling))
	return []Setting{{
		Name: "retention.age", Field: seconds(&c.Retention.Age, &api.Retention.Age), ZeroMeans: amount.Forever, Reset: amount.Forever,
		Group: GroupRetention, Usage: "drop messages this long after they became visible, even unread ones, as in 7d; at least 60s; 0 or forever = no limit",
	}, {
		Name: "retention.bytes", Field: plain(&c.Retention.Bytes, &api.Retention.Bytes), ZeroMeans: "unlimited", Reset: "0",
		Group: GroupRetention, Usage: "drop the oldest messages beyond this size, even unread ones, as in 100GB; 0 = no limit",
	}, {
		Name: "retention.consumed", Field: seconds(&c.Retention.Consumed, &api.Retention.Consumed), ZeroMeans: amount.Forever, Reset: amount.Forever,
		Group: GroupRetention, Usage: "drop messages that every subscription and reader group has finished, this long after they became visible; 0 or forever = no limit",
	}, {
		Name: "max_backlog_bytes", Field: plain(&c.MaxBacklogBytes, &api.MaxBacklogBytes), Optional: true, ZeroMeans: "unlimited", Reset: "0",
		Group: GroupRetention, FollowsCode: true, Usage: "refuse sends while the unfinished messages have this size, as in 10GB; 0 = no limit",
	}, {
		Name: "max_message_bytes", Field: plain(&c.MaxMessageBytes, &api.MaxMessageBytes), Reset: "1MiB",
		Group: GroupRetention, FollowsCode: true, Usage: "maximum size of a body that is sent through the server (default 1MiB)",
	}, {
		Name: "partition_key", Field: plain(&c.PartitionKey, &api.PartitionKey),
		Group: GroupMessages, Usage: "`rule` that derives a key for messages without one: $.path into a JSON body, or header:name",
	}, {
		Name: "delays", Field: choice(&c.Delays, &api.Delays, wire.DelaysAllowed), ZeroMeans: wire.DelaysAllowed, Reset: wire.DelaysAllowed,
		Group: GroupMessages, Usage: "`mode` for per-message delays while --default-delay is 0: allowed or ignored",
	}, {
		Name: "default_delay", Field: seconds(&c.DefaultDelay, &api.DefaultDelay), Reset: "0",
		Group: GroupMessages, Usage: "delay for messages that have none; if above 0, per-message delays are always allowed",
	}, {
		Name: "max_delay", Field: seconds(&c.MaxDelay, &api.MaxDelay), Reset: "15m",
		Group: GroupMessages, FollowsCode: true, Usage: "longest delay a message may have (default 15m)",
	}, {
		Name: "default_ttl", Field: seconds(&c.DefaultTTL, &api.DefaultTTL), ZeroMeans: none, Reset: "0",
		Group: GroupMessages, Usage: "default time to live; 0 = never expire (default 0)",
	}, {
		Name: "dedup_window", Field: seconds(&c.DedupWindow, &api.DedupWindow), ZeroMeans: "off", Reset: "0",
		Group: GroupMessages, Usage: "store only the first message with each dedup ID within this time; 0 = off (default 0)",
	}, {
		Name: "compaction", Field: choice(&c.Compaction, &api.Compaction, none), ZeroMeans: none, Reset: none,
		Group: GroupCompaction, Usage: "compaction `mode`: latest_per_key keeps only the newest message of each key; none keeps all",
	}, {
		Name: "tombstone_grace", Field: seconds(&c.TombstoneGrace, &api.TombstoneGrace), Reset: queue.DefaultTombstoneGrace.String(),
		Group: GroupCompaction, Usage: "with latest_per_key: how long a tombstone (an empty message, which deletes its key) stays readable (default 24h)",
	}, {
		Name: "compact_unread", Field: plain(&c.CompactUnread, &api.CompactUnread), Reset: "false",
		Group: GroupCompaction, Usage: "with latest_per_key: also drop older messages that a subscription has not finished",
	}, {
		Name: "files", Field: choice(&c.Files, &api.Files, none), ZeroMeans: none, Reset: none,
		Group: GroupCompaction, Usage: "also write the topic's history as files in this `format`: parquet or none",
	}, {
		Name: "min_segments", Field: plain(&c.MinSegments, &api.Scaling.MinSegments), Reset: "1",
		Group: GroupScaling, FollowsCode: true, Usage: "minimum number of open segments; a new topic starts with this many",
	}, {
		Name: "max_segments", Field: plain(&c.MaxSegments, &api.Scaling.MaxSegments), ZeroMeans: "default", Reset: "0",
		Group: GroupScaling, FollowsCode: true, Usage: "maximum number of open segments; 0 = default (256)",
	}, {
		Name: "target_messages", Field: plain(&c.TargetMessages, &api.Scaling.TargetMessagesPerSecond), ZeroMeans: "default", Reset: "0",
		Group: GroupScaling, FollowsCode: true, Usage: "messages per second that one segment should carry; 0 = server default",
	}, {
		Name: "target_bytes", Field: plain(&c.TargetBytes, &api.Scaling.TargetBytesPerSecond), ZeroMeans: "default", Reset: "0",
		Group: GroupScaling, FollowsCode: true, Usage: "bytes per second that one segment should carry; 0 = server default",
	}}
}

// ExportConfig returns a topic's config as responses have it.
func ExportConfig(c *Config) wire.TopicConfig {
	var p wire.TopicPatch
	exportSettings(TopicSettings(c, &p))
	if c.Delays == wire.DelaysIgnored && c.DefaultDelay > 0 { // delays are then allowed regardless of the setting
		p.Delays = nil
	}
	return ConfigOfPatch(&p, c.Attributes)
}

// ConfigOfPatch converts between the two API types of a topic's settings, which differ in the type of the attributes.
func ConfigOfPatch(p *wire.TopicPatch, attributes map[string]string) wire.TopicConfig {
	c := wire.TopicConfig{Attributes: attributes}
	for field, value := range reflect.ValueOf(&c).Elem().Fields() {
		if field.Name != "Attributes" {
			value.Set(reflect.ValueOf(p).Elem().FieldByName(field.Name))
		}
	}
	return c
}
