package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// TopicConfig is the body of PUT of a topic, in which omitted fields take their defaults, and "config" of
// its status.
type TopicConfig struct {
	// Delays is DelaysAllowed or DelaysIgnored. The default is DelaysAllowed, except for a FIFO queue. It decides whether a
	// message's own delay applies while DefaultDelay is 0. With a larger DefaultDelay that always applies, and a status omits
	// DelaysIgnored.
	Delays *string `json:"delays,omitempty"`
	// DefaultDelay is 0 to MaxDelay seconds, for messages without a delay of their own.
	DefaultDelay *float64 `json:"default_delay,omitempty"`
	// MaxDelay is 0 to queue.MaxMaxDelay, in seconds. Default: queue.DefaultMaxDelay.
	MaxDelay *float64 `json:"max_delay,omitempty"`
	// DefaultTTL is 0 (none) to queue.MaxTTL, in seconds.
	DefaultTTL *float64 `json:"default_ttl,omitempty"`
	// MaxMessageBytes is 1 to queue.MaxInlineMessageBytes.
	MaxMessageBytes *int64 `json:"max_message_bytes,omitempty"`
	// PartitionKey is "$.path" into a JSON body, "header:name", or empty.
	PartitionKey *string  `json:"partition_key,omitempty"`
	Scaling      *Scaling `json:"scaling,omitempty"`
	// Attributes are custom labels.
	Attributes map[string]string `json:"attributes,omitempty"`

	// Retention limits the messages that the topic keeps. If a PUT omits it, the server's default applies.
	Retention *Retention `json:"retention,omitempty"`
	// Files is FilesNone or FilesParquet.
	Files *string `json:"files,omitempty"`
	// Compaction is CompactionNone or CompactionLatestPerKey.
	Compaction *string `json:"compaction,omitempty"`
	// TombstoneGrace is how long a tombstone (a message without a body, which deletes its key) stays readable, in
	// seconds. Default: queue.DefaultTombstoneGrace. TombstoneGrace and CompactUnread require CompactionLatestPerKey.
	TombstoneGrace *float64 `json:"tombstone_grace,omitempty"`
	// CompactUnread lets compaction drop messages that a subscription has not finished.
	CompactUnread *bool `json:"compact_unread,omitempty"`
	// DedupWindow is how long a message suppresses others with the same dedup_id, in seconds: 0 (off) to 7 days.
	DedupWindow *float64 `json:"dedup_window,omitempty"`
	// MaxBacklogBytes is the backlog at which sends fail with the code throttled; 0 means no limit. If a PUT omits it, the
	// server's default applies. Responses omit it if there is no limit.
	MaxBacklogBytes *int64 `json:"max_backlog_bytes,omitempty"`
}

// TopicPatch is the body of PATCH of a topic: as TopicConfig, but omitted fields are left unchanged, and
// attributes are merged into the existing ones; null removes one.
type TopicPatch struct {
	Delays          *string            `json:"delays,omitempty"`
	DefaultDelay    *float64           `json:"default_delay,omitempty"`
	MaxDelay        *float64           `json:"max_delay,omitempty"`
	DefaultTTL      *float64           `json:"default_ttl,omitempty"`
	MaxMessageBytes *int64             `json:"max_message_bytes,omitempty"`
	PartitionKey    *string            `json:"partition_key,omitempty"`
	Scaling         *Scaling           `json:"scaling,omitempty"`
	Attributes      map[string]*string `json:"attributes,omitempty"`

	Retention      *Retention `json:"retention,omitempty"`
	Files          *string    `json:"files,omitempty"`
	Compaction     *string    `json:"compaction,omitempty"`
	TombstoneGrace *float64   `json:"tombstone_grace,omitempty"`
	CompactUnread  *bool      `json:"compact_unread,omitempty"`
	DedupWindow    *float64   `json:"dedup_window,omitempty"`

	MaxBacklogBytes *int64 `json:"max_backlog_bytes,omitempty"`

	// IfModifiedAt, if set, makes the patch fail with the code conflict unless it equals the topic's ModifiedAt.
	IfModifiedAt Time `json:"if_modified_at,omitzero"`
}

// The values of TopicConfig.Delays.
const (
	DelaysIgnored = "ignored"
	DelaysAllowed = "allowed"
)

// DelaysCount reports whether a topic with this config honours a message's own delay.
func (c *TopicConfig) DelaysCount() bool {
	return c.DefaultDelay != nil && *c.DefaultDelay > 0 || c.Delays != nil && *c.Delays == DelaysAllowed
}

// The values of TopicConfig.Files and TopicConfig.Compaction.
const (
	FilesNone = "none"
	// FilesParquet also writes the topic's history as Parquet files.
	FilesParquet   = "parquet"
	CompactionNone = "none"
	// CompactionLatestPerKey keeps only the newest message of each key.
	CompactionLatestPerKey = "latest_per_key"
)

// Scaling configures how the number of segments follows the load.
type Scaling struct {
	// MinSegments is 1 to queue.MaxSegments; 1 by default.
	MinSegments *int `json:"min_segments,omitempty"`
	// MaxSegments is MinSegments to queue.MaxSegments; 0 means the default.
	MaxSegments *int `json:"max_segments,omitempty"`
	// TargetMessagesPerSecond and TargetBytesPerSecond are the target load of one segment; 0 means the default of the
	// deployment.
	TargetMessagesPerSecond *int64 `json:"target_messages_per_second,omitempty"`
	TargetBytesPerSecond    *int64 `json:"target_bytes_per_second,omitempty"`
}

// Policy is the effective scaling policy, with the defaults filled in.
type Policy struct {
	MinSegments             int   `json:"min_segments"`
	MaxSegments             int   `json:"max_segments"`
	TargetMessagesPerSecond int64 `json:"target_messages_per_second"`
	TargetBytesPerSecond    int64 `json:"target_bytes_per_second"`
}

// Retention limits the age and the size of the messages that a topic keeps. Zero means no limit, and a topic without
// limits keeps everything.
type Retention struct {
	// Age is how long messages are kept after they became visible, read or not, in seconds.
	Age *float64 `json:"age,omitempty"`
	// Bytes is how many bytes of bodies are kept, read or not.
	Bytes *int64 `json:"bytes,omitempty"`
	// Consumed is how long messages that every subscription and reader group has finished are kept after they became
	// visible, in seconds.
	Consumed *float64 `json:"consumed,omitempty"`
}

// Topic is the status of a topic.
type Topic struct {
	Name       string        `json:"name"`
	ID         queue.TopicID `json:"id"`
	State      string        `json:"state"` // open, sealed, deleting
	CreatedAt  Time          `json:"created_at"`
	ModifiedAt Time          `json:"modified_at"`
	Config     TopicConfig   `json:"config"`
	// Scaling is the effective policy.
	Scaling  Policy        `json:"scaling"`
	Segments SegmentCounts `json:"segments"`
	Messages MessageCounts `json:"messages"`
	// BacklogBytes is what counts against Config.MaxBacklogBytes. It is 0 if there is no limit.
	BacklogBytes uint64 `json:"backlog_bytes,omitempty"`
	// Unbounded is set if nothing limits the messages that the topic keeps.
	Unbounded bool `json:"unbounded"`
	// Dropped counts the messages that retention has dropped, by reason.
	Dropped []Dropped `json:"dropped,omitempty"`
	// Lost are messages that a raised retention age cannot save; absent if there are none. Messages does not count
	// them.
	Lost *Lost `json:"lost,omitempty"`
	// PendingRetention has the lower limits that a configuration file or stack declares, and that were not applied because they
	// would have dropped unfinished messages.
	PendingRetention *Retention `json:"pending_retention,omitempty"`
	// MovingPayloads is true after the retention age was raised, until the compactor has moved the small messages that
	// would expire by the former age. It is never true on the embedded store.
	MovingPayloads bool `json:"moving_payloads,omitempty"`
	// HeldBy lists the reasons why old messages remain in storage.
	HeldBy []Hold `json:"held_by,omitempty"`
	// Start is the cut at which the messages begin; absent if none were dropped.
	Start Offsets `json:"start,omitempty"`
	// OldestAt and NewestAt are when the first and the last stored message became visible.
	OldestAt Time `json:"oldest_at,omitzero"`
	NewestAt Time `json:"newest_at,omitzero"`
	// Link is the link that the request named, if any. Links lists all links that were pointed to the topic.
	Link  *LinkMark `json:"link,omitempty"`
	Links []string  `json:"links,omitempty"`
	// Fork is set if the topic is a fork. Forks names the topics that were forked from this one.
	Fork  *Fork    `json:"fork,omitempty"`
	Forks []string `json:"forks,omitempty"`
	// Fence is absent if the topic never had one.
	Fence *Fence `json:"fence,omitempty"`
	// Paused is set if the topic is paused, so that no subscription's claims return messages.
	Paused bool `json:"paused,omitempty"`
	// SNSTopic is set if the SNS API has created the topic.
	SNSTopic bool `json:"sns_topic,omitempty"`
	// JobQueue is set if the topic belongs to a job queue.
	JobQueue *JobQueuePart `json:"job_queue,omitempty"`
	// Notices are about the attributes of the SNS topic, or of the SQS queue on this topic.
	Notices []Notice `json:"notices,omitempty"`
}

// Dropped counts messages that a topic's retention has dropped for one reason, and the bytes of their bodies.
type Dropped struct {
	// Reason is "age", "bytes" or "consumed" as in Retention, "ttl" for messages that had expired, or "truncated".
	Reason   string `json:"reason"`
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"`
	// LastAt is when the last ones were dropped.
	LastAt Time `json:"last_at"`
}

// Lost counts messages whose payloads expired by a former, shorter retention age. Once they are the oldest messages of
// their segment, retention drops them and Dropped counts them under "age".
type Lost struct {
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"`
	// More means that the count is not complete yet.
	More bool `json:"more,omitempty"`
	// Ranges has one range for each segment with lost messages.
	Ranges []LostRange `json:"ranges"`
}

// LostRange names the first and the last lost message of a segment. Messages is how many are lost from First to Last;
// the others in between can be read.
type LostRange struct {
	First    string `json:"first"`
	Last     string `json:"last"`
	Messages uint64 `json:"messages"`
}

// SegmentCounts counts a topic's segments. Hot are open ones with most of their load on a single slot, which cannot be
// split; they are counted only for GET.
type SegmentCounts struct {
	Open   int `json:"open"`
	Sealed int `json:"sealed"`
	Hot    int `json:"hot,omitempty"`
}

// MessageCounts counts a topic's messages: Stored are in segments, whether consumed or not; Delayed are not visible
// yet. Bytes is the total size of the bodies in segments.
type MessageCounts struct {
	Stored  uint64 `json:"stored"`
	Delayed uint64 `json:"delayed"`
	// DelayedMore is set if there are more delayed messages than were counted.
	DelayedMore bool   `json:"delayed_more,omitempty"`
	Bytes       uint64 `json:"bytes"`
}

// TopicEntry is a topic or a link in a listing.
type TopicEntry struct {
	Name      string        `json:"name"`
	ID        queue.TopicID `json:"id"`
	CreatedAt Time          `json:"created_at"`
	// State and Forked are those of a topic. A link has Link instead, and the ID of the topic that it was pointed to.
	State  string    `json:"state,omitempty"`
	Forked bool      `json:"forked,omitempty"`
	Link   *LinkMark `json:"link,omitempty"`
}

// TopicList is a page of topics, by name.
type TopicList struct {
	Topics     []TopicEntry `json:"topics"`
	NextCursor string       `json:"next_cursor,omitempty"`
}
