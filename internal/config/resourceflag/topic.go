package resourceflag

import (
	"cmp"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/setting"
	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Topic holds the flags of a topic's config.
type Topic struct {
	delays                             string
	defaultDelay, maxDelay, defaultTTL units.Duration
	dedupWindow                        units.Duration
	maxMessage, maxBacklog             units.Size
	partitionKey                       string
	segments                           int
	minSegments, maxSegments           int
	targetMessages                     int64
	targetBytes                        units.Size
	attributes, removed                []string
	keepAge, keepConsumed              units.Duration
	keepBytes                          units.Size
	files, compaction                  string
	tombstoneGrace                     units.Duration
	compactUnread                      bool
}

// Register adds the flags to fs. create selects the flags of a creation instead of an update.
func (f *Topic) Register(fs *pflag.FlagSet, create bool) {
	fs.StringVar(&f.delays, "delays", client.DelaysIgnored, "`mode` for per-message delays while --default-delay is 0: allowed or ignored")
	fs.Var(&f.defaultDelay, "default-delay", "delay for messages that have none; if above 0, per-message delays are always allowed")
	fs.Var(&f.maxDelay, "max-delay", "longest delay a message may have (default 15m)")
	fs.Var(&f.dedupWindow, "dedup-window", "store only the first message with each dedup ID within this time; 0 = off (default 0)")
	fs.Var(&f.defaultTTL, "default-ttl", "default time to live; 0 = never expire (default 0)")
	fs.Var(&f.maxMessage, "max-message-bytes", "maximum size of a body that is sent through the server (default 1MiB)")
	fs.Var(&f.maxBacklog, "max-backlog-bytes", "refuse sends while the unfinished messages have this size, as in 10GB; 0 = no limit")
	fs.StringVar(&f.partitionKey, "partition-key", "",
		"`rule` that derives a key for messages without one: $.path into a JSON body, or header:name")
	fs.StringArrayVar(&f.attributes, "attribute", nil, "custom attribute (label), as `name=value`; may be repeated")
	if !create {
		fs.StringArrayVar(&f.removed, "remove-attribute", nil, "`name` of an attribute to remove; may be repeated")
	} else {
		fs.IntVar(&f.segments, "segments", 1, "alias for --min-segments")
	}
	fs.IntVar(&f.minSegments, "min-segments", 1, "minimum number of open segments; a new topic starts with this many")
	fs.IntVar(&f.maxSegments, "max-segments", 0, "maximum number of open segments; 0 = default (256)")
	fs.Int64Var(&f.targetMessages, "target-messages", 0, "messages per second that one segment should carry; 0 = server default")
	fs.Var(&f.targetBytes, "target-bytes", "bytes per second that one segment should carry; 0 = server default")
	f.keepAge.Retention, f.keepConsumed.Retention = true, true
	fs.Var(&f.keepAge, "retention-age",
		"drop messages this long after they became visible, even unread ones, as in 7d; at least 60s; 0 or forever = no limit")
	fs.Var(&f.keepBytes, "retention-bytes", "drop the oldest messages beyond this size, even unread ones, as in 100GB; 0 = no limit")
	fs.Var(&f.keepConsumed, "retention-consumed",
		"drop messages that every subscription has finished, this long after they became visible; 0 or forever = no limit")
	fs.StringVar(&f.files, "files", client.FilesNone, "also write the topic's history as files in this `format`: parquet or none")
	fs.StringVar(&f.compaction, "compaction", client.CompactionNone,
		"compaction `mode`: latest_per_key keeps only the newest message of each key; none keeps all")
	fs.Var(&f.tombstoneGrace, "tombstone-grace",
		"with latest_per_key: how long a tombstone (an empty message, which deletes its key) stays readable (default 24h)")
	fs.BoolVar(&f.compactUnread, "compact-unread", false,
		"with latest_per_key: also drop older messages that a subscription has not finished")
}

// Config returns the settings whose flags were set. The other fields are nil.
func (f *Topic) Config(fs *pflag.FlagSet) (client.TopicConfig, error) {
	c := client.TopicConfig{
		DefaultDelay: f.defaultDelay.Seconds(), MaxDelay: f.maxDelay.Seconds(), DefaultTTL: f.defaultTTL.Seconds(),
		DedupWindow:     f.dedupWindow.Seconds(),
		MaxBacklogBytes: setting.IfSet(fs, "max-backlog-bytes", &f.maxBacklog.Bytes),
		MaxMessageBytes: setting.IfSet(fs, "max-message-bytes", &f.maxMessage.Bytes), PartitionKey: setting.IfSet(fs, "partition-key", &f.partitionKey),
		Delays: setting.IfSet(fs, "delays", &f.delays),
		Files:  setting.IfSet(fs, "files", &f.files), Compaction: setting.IfSet(fs, "compaction", &f.compaction),
		TombstoneGrace: f.tombstoneGrace.Seconds(), CompactUnread: setting.IfSet(fs, "compact-unread", &f.compactUnread),
	}
	retention := client.Retention{Age: f.keepAge.Seconds(), Bytes: setting.IfSet(fs, "retention-bytes", &f.keepBytes.Bytes), Consumed: f.keepConsumed.Seconds()}
	if retention != (client.Retention{}) {
		c.Retention = &retention
	}
	scaling := client.Scaling{
		MinSegments:             cmp.Or(setting.IfSet(fs, "segments", &f.segments), setting.IfSet(fs, "min-segments", &f.minSegments)),
		MaxSegments:             setting.IfSet(fs, "max-segments", &f.maxSegments),
		TargetMessagesPerSecond: setting.IfSet(fs, "target-messages", &f.targetMessages),
		TargetBytesPerSecond:    setting.IfSet(fs, "target-bytes", &f.targetBytes.Bytes),
	}
	if scaling != (client.Scaling{}) {
		c.Scaling = &scaling
	}
	if fs.Changed("segments") && fs.Changed("min-segments") {
		return c, exit.Usagef("--segments is an alias for --min-segments: use only one of them")
	}
	var err error
	c.Attributes, err = setting.Pairs("--attribute", f.attributes)
	return c, err
}

// Patch returns the settings whose flags were set, as an update.
func (f *Topic) Patch(fs *pflag.FlagSet) (client.TopicPatch, error) {
	c, err := f.Config(fs)
	p := client.TopicPatch{
		Delays: c.Delays, DefaultDelay: c.DefaultDelay, MaxDelay: c.MaxDelay, DefaultTTL: c.DefaultTTL, DedupWindow: c.DedupWindow,
		MaxMessageBytes: c.MaxMessageBytes, MaxBacklogBytes: c.MaxBacklogBytes, PartitionKey: c.PartitionKey, Scaling: c.Scaling,
		Retention: c.Retention, Files: c.Files, Compaction: c.Compaction, TombstoneGrace: c.TombstoneGrace, CompactUnread: c.CompactUnread,
	}
	if len(c.Attributes)+len(f.removed) > 0 {
		p.Attributes = make(map[string]*string, len(c.Attributes)+len(f.removed))
	}
	for name, value := range c.Attributes {
		p.Attributes[name] = &value
	}
	for _, name := range f.removed {
		if _, set := p.Attributes[name]; set {
			return p, exit.Usagef("attribute %q is both set and removed", name)
		}
		p.Attributes[name] = nil
	}
	return p, err
}
