package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/pkg/client"
)

func (a *app) topicCommand() *cobra.Command {
	c := asGroup(&cobra.Command{Use: "topic", Aliases: []string{"topics"}, Short: "Manage topics, which store messages"})
	c.AddCommand(a.topicCreate(), a.topicList(), a.topicShow(), a.topicUpdate(), a.topicDelete(),
		a.topicSeal(), a.topicTruncate(), a.topicRename(), a.topicFork(), a.topicFence())
	c.AddCommand(a.queueCommands("TOPIC", "a topic")...)
	return c
}

// topicFlags are the flags of a topic's config.
type topicFlags struct {
	delays                             string
	defaultDelay, maxDelay, defaultTTL units.Duration
	dedupWindow                        units.Duration
	maxMessage                         units.Size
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

func (f *topicFlags) register(fs *pflag.FlagSet, create bool) {
	fs.StringVar(&f.delays, "delays", client.DelaysIgnored, "`mode` for per-message delays while --default-delay is 0: allowed or ignored")
	fs.Var(&f.defaultDelay, "default-delay", "delay for messages that have none; if above 0, per-message delays are always allowed")
	fs.Var(&f.maxDelay, "max-delay", "longest delay a message may have (default 15m)")
	fs.Var(&f.dedupWindow, "dedup-window", "store only the first message with each dedup ID within this time; 0 = off (default 0)")
	fs.Var(&f.defaultTTL, "default-ttl", "default time to live; 0 = never expire (default 0)")
	fs.Var(&f.maxMessage, "max-message-bytes", "maximum size of a body that is sent through the server (default 1MiB)")
	fs.StringVar(&f.partitionKey, "partition-key", "", "`rule` that derives a key for messages without one: $.path into a JSON body, or header:name")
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
	fs.Var(&f.keepAge, "retention-age", "drop messages this long after they became visible, even unread ones, as in 7d; at least 60s; 0 or forever = no limit")
	fs.Var(&f.keepBytes, "retention-bytes", "drop the oldest messages beyond this size, even unread ones, as in 100GB; 0 = no limit")
	fs.Var(&f.keepConsumed, "retention-consumed", "drop messages that every subscription has finished, this long after they became visible; 0 or forever = no limit")
	fs.StringVar(&f.files, "files", client.FilesNone, "also write the topic's history as files in this `format`: parquet or none")
	fs.StringVar(&f.compaction, "compaction", client.CompactionNone, "compaction `mode`: latest_per_key keeps only the newest message of each key; none keeps all")
	fs.Var(&f.tombstoneGrace, "tombstone-grace", "with latest_per_key: how long a tombstone (an empty message, which deletes its key) stays readable (default 24h)")
	fs.BoolVar(&f.compactUnread, "compact-unread", false, "with latest_per_key: also drop older messages that a subscription has not finished")
}

// ifSet returns value if the flag was set, and nil otherwise.
func ifSet[T any](fs *pflag.FlagSet, flag string, value *T) *T {
	if !fs.Changed(flag) {
		return nil
	}
	return value
}

// config returns the settings whose flags were set. The other fields are nil.
func (f *topicFlags) config(fs *pflag.FlagSet) (client.TopicConfig, error) {
	c := client.TopicConfig{
		DefaultDelay: f.defaultDelay.Seconds(), MaxDelay: f.maxDelay.Seconds(), DefaultTTL: f.defaultTTL.Seconds(),
		DedupWindow:     f.dedupWindow.Seconds(),
		MaxMessageBytes: ifSet(fs, "max-message-bytes", &f.maxMessage.Bytes), PartitionKey: ifSet(fs, "partition-key", &f.partitionKey),
		Delays: ifSet(fs, "delays", &f.delays),
		Files:  ifSet(fs, "files", &f.files), Compaction: ifSet(fs, "compaction", &f.compaction),
		TombstoneGrace: f.tombstoneGrace.Seconds(), CompactUnread: ifSet(fs, "compact-unread", &f.compactUnread),
	}
	retention := client.Retention{Age: f.keepAge.Seconds(), Bytes: ifSet(fs, "retention-bytes", &f.keepBytes.Bytes), Consumed: f.keepConsumed.Seconds()}
	if retention != (client.Retention{}) {
		c.Retention = &retention
	}
	scaling := client.Scaling{
		MinSegments:             cmp.Or(ifSet(fs, "segments", &f.segments), ifSet(fs, "min-segments", &f.minSegments)),
		MaxSegments:             ifSet(fs, "max-segments", &f.maxSegments),
		TargetMessagesPerSecond: ifSet(fs, "target-messages", &f.targetMessages),
		TargetBytesPerSecond:    ifSet(fs, "target-bytes", &f.targetBytes.Bytes),
	}
	if scaling != (client.Scaling{}) {
		c.Scaling = &scaling
	}
	if fs.Changed("segments") && fs.Changed("min-segments") {
		return c, exit.Usagef("--segments is an alias for --min-segments: use only one of them")
	}
	var err error
	c.Attributes, err = pairs("--attribute", f.attributes)
	return c, err
}

// patch returns the settings whose flags were set, as an update.
func (f *topicFlags) patch(fs *pflag.FlagSet) (client.TopicPatch, error) {
	c, err := f.config(fs)
	p := client.TopicPatch{
		Delays: c.Delays, DefaultDelay: c.DefaultDelay, MaxDelay: c.MaxDelay, DefaultTTL: c.DefaultTTL, DedupWindow: c.DedupWindow,
		MaxMessageBytes: c.MaxMessageBytes, PartitionKey: c.PartitionKey, Scaling: c.Scaling,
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

// pairs parses name=value arguments. It returns nil if there are none.
func pairs(flag string, args []string) (map[string]string, error) {
	if len(args) == 0 {
		return nil, nil
	}
	m := make(map[string]string, len(args))
	for _, word := range args {
		name, value, ok := strings.Cut(word, "=")
		if !ok || name == "" {
			return nil, exit.Usagef("%s: %q is not name=value", flag, word)
		}
		if _, twice := m[name]; twice {
			return nil, exit.Usagef("%s: %q is given twice", flag, name)
		}
		m[name] = value
	}
	return m, nil
}

func (a *app) topicCreate() *cobra.Command {
	var f topicFlags
	var c *cobra.Command
	c = a.apiCommand("create TOPIC", "Create a topic (idempotent)", func(ctx context.Context, s *connection, args []string) error {
		config, err := f.config(c.Flags())
		if err != nil {
			return err
		}
		return s.printTopic(s.client.CreateTopic(ctx, args[0], config))
	})
	c.Example = "  spillway topic create shop.orders --segments 4 --partition-key '$.customer'"
	f.register(c.Flags(), true)
	return c
}

func (a *app) topicUpdate() *cobra.Command {
	var f topicFlags
	var c *cobra.Command
	var modified string
	c = a.apiCommand("update TOPIC", "Change a topic's settings; omitted settings are left unchanged", func(ctx context.Context, s *connection, args []string) error {
		patch, err := f.patch(c.Flags())
		if err != nil {
			return err
		}
		if c.Flags().Changed(ifModifiedAt) {
			if err := patch.IfModifiedAt.UnmarshalText([]byte(modified)); err != nil {
				return exit.Usagef("--%s: %q is not a time as printed by spillway topic show", ifModifiedAt, modified)
			}
		}
		if r := patch.Retention; r != nil && (r.Age != nil || r.Bytes != nil) {
			return a.updateRetention(ctx, s, args[0], patch)
		}
		return s.printTopic(s.client.UpdateTopic(ctx, args[0], patch))
	})
	f.register(c.Flags(), false)
	c.Flags().StringVar(&modified, ifModifiedAt, "", "update only if the topic was last modified at this `time`, as printed by topic show")
	return asUpdate(c)
}

// ifModifiedAt is a precondition flag, so it does not count as a change.
const ifModifiedAt = "if-modified-at"

// asUpdate marks c as an update command, which requires at least one of its own flags.
func asUpdate(c *cobra.Command) *cobra.Command {
	c.Annotations = map[string]string{changesOnly: ""}
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		changed := false
		c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { changed = changed || f.Changed && f.Name != ifModifiedAt })
		if !changed {
			return exit.Usagef("nothing to change: specify at least one flag")
		}
		return nil
	}
	return c
}

func (a *app) topicList() *cobra.Command {
	var prefix string
	c := a.apiCommand("list", "List topics and links", func(ctx context.Context, s *connection, _ []string) error {
		all, err := collect(s.client.ListTopics(ctx, prefix), 0)
		if err != nil {
			return err
		}
		columns := []string{"TOPIC", "ID", "CREATED"}
		if slices.ContainsFunc(all, func(t *client.TopicEntry) bool { return entryNote(t) != "" }) {
			columns = append(columns, "NOTE")
		}
		return printList(s, all, columns, func(t *client.TopicEntry) []any {
			return []any{t.Name, t.ID, t.CreatedAt, entryNote(t)}[:len(columns)]
		})
	})
	c.Flags().StringVar(&prefix, "prefix", "", "list only topics whose name has this prefix")
	return c
}

func (a *app) topicShow() *cobra.Command {
	return a.apiCommand("show TOPIC", "Show the settings and message counts of a topic", func(ctx context.Context, s *connection, args []string) error {
		return s.printTopic(s.client.GetTopic(ctx, args[0]))
	})
}

// filesText describes a topic's files setting, with the files' location in the object store.
func filesText(t *client.Topic) string {
	if text := optional(t.Config.Files); text != client.FilesParquet {
		return text
	}
	return fmt.Sprintf("%s, in files/%s/", client.FilesParquet, t.ID)
}

// printTopic prints t, or returns err if it is not nil.
func (s *connection) printTopic(t *client.Topic, err error) error {
	if err != nil {
		return err
	}
	segments := fmt.Sprintf("%d open, %d sealed", t.Segments.Open, t.Segments.Sealed)
	if t.Segments.Hot > 0 {
		segments += fmt.Sprintf(", %d hot (see `spillway segments`)", t.Segments.Hot)
	}
	m, config := t.Messages, t.Config
	delays := client.DelaysIgnored
	if config.DelaysCount() {
		delays = client.DelaysAllowed
	}
	rows := [][2]any{
		{"topic", t.Name},
		{"id", t.ID},
		{"state", t.State},
		{"created", t.CreatedAt},
		{"modified", t.ModifiedAt},
		{"segments", segments},
		{"messages", fmt.Sprintf("%s stored, %s delayed, %s", units.Group(m.Ready), units.Group(m.Delayed), units.FormatBytes(float64(m.Bytes)))},
		{"scaling", policyText(t.Scaling)},
		{"delays", delays},
		{"default delay", seconds(config.DefaultDelay)},
		{"max delay", seconds(config.MaxDelay)},
		{"default ttl", seconds(config.DefaultTTL)},
		{"dedup window", seconds(config.DedupWindow)},
		{"max message bytes", optional(config.MaxMessageBytes)},
		{"partition key", optional(config.PartitionKey)},
		{"retention", retentionText(t)},
		{"files", filesText(t)},
		{"compaction", compactionText(config)},
	}
	if t.Paused {
		rows = append(rows, [2]any{"paused", "until: spillway resume " + t.Name})
	}
	rows = append(rows, streamRows(t)...)
	rows = append(rows, lostRows(t)...)
	for _, d := range t.Dropped {
		by := strings.Replace(d.Reason, "truncated", "truncation", 1)
		rows = append(rows, [2]any{"dropped by " + by, fmt.Sprintf("%s messages, %s, last %s", units.Group(d.Messages), units.FormatBytes(float64(d.Bytes)), d.LastAt)})
	}
	for _, name := range slices.Sorted(maps.Keys(config.Attributes)) {
		rows = append(rows, [2]any{"attribute " + name, config.Attributes[name]})
	}
	return s.print(t, rows)
}

// policyText describes the effective scaling policy of a topic.
func policyText(p client.Policy) string {
	return fmt.Sprintf("%d to %d segments, each for %s messages/s or %s/s",
		p.MinSegments, p.MaxSegments, units.Group(p.TargetMessagesPerSecond), units.FormatBytes(float64(p.TargetBytesPerSecond)))
}

// retentionText describes a topic's retention limits.
func retentionText(t *client.Topic) string {
	var limits []string
	if r := t.Config.Retention; r != nil {
		if r.Age != nil && *r.Age > 0 {
			limits = append(limits, retentionPeriod(r.Age))
		}
		if r.Bytes != nil && *r.Bytes > 0 {
			limits = append(limits, units.FormatBytes(float64(*r.Bytes)))
		}
		if r.Consumed != nil && *r.Consumed > 0 {
			limits = append(limits, retentionPeriod(r.Consumed)+" once consumed")
		}
	}
	text := cmp.Or(strings.Join(limits, ", "), amount.Forever)
	switch {
	case !t.Unbounded || t.Messages.Ready == 0 || t.State == client.TopicSealed:
	case len(limits) > 0:
		text += "; there is no subscription, so it grows without bound"
	default:
		text += "; it grows without bound unless you limit it, as with: spillway topic update " + t.Name + " --retention-age 30d"
	}
	return text
}

// retentionPeriod formats a retention period that is given in seconds.
func retentionPeriod(s *float64) string {
	if s == nil || *s > maxShownSeconds {
		return "?"
	}
	return amount.Text(time.Duration(*s * float64(time.Second)))
}

func compactionText(c client.TopicConfig) string {
	text := optional(c.Compaction)
	if text == client.CompactionLatestPerKey {
		text += ", deletions readable for " + retentionPeriod(c.TombstoneGrace)
		if c.CompactUnread != nil && *c.CompactUnread {
			text += ", also of unread messages"
		}
	}
	return text
}

// seconds formats an optional number of seconds. It returns "" for nil and 0, which a table shows as "-".
func seconds(s *float64) string {
	if s == nil || *s == 0 {
		return ""
	}
	if *s > maxShownSeconds {
		return strconv.FormatFloat(*s, 'f', -1, 64) + "s"
	}
	return time.Duration(*s * float64(time.Second)).String()
}

// maxShownSeconds keeps a time.Duration from overflowing, whatever value the server returns.
const maxShownSeconds = 1e9

func optional[T any](v *T) string {
	if v == nil {
		return ""
	}
	return fmt.Sprint(*v)
}
