package record

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TopicState is the life of a topic.
type TopicState string

// The states of a topic.
const (
	TopicOpen     TopicState = "open"
	TopicSealed   TopicState = "sealed"
	TopicDeleting TopicState = "deleting"
)

// Topic is a topic's own record.
type Topic struct {
	ID    queue.TopicID `json:"id"`
	State TopicState    `json:"state"`
	// Name may be empty while the topic has the name that it was created with. Links are the links to it, in order.
	Name  string   `json:"name,omitempty"`
	Links []string `json:"links,omitempty"`
	// Start is where the topic's messages begin, unless their heads say a later offset. It only rises.
	Start Cut `json:"start,omitzero"`
	// Depth is the number of its Fork records. Forks are the topics that were forked from it, and are not removed yet.
	Depth int             `json:"depth,omitempty"`
	Forks []queue.TopicID `json:"forks,omitempty"`
	// Epoch grows with each change of the segment map.
	Epoch    queue.Epoch  `json:"epoch"`
	Config   TopicConfig  `json:"config"`
	Created  queue.Millis `json:"created"`
	Modified queue.Millis `json:"modified"`
	// FencingTokenHash is the hash of the only token that may produce; empty if none is needed. FenceEpoch counts its changes.
	FencingTokenHash string `json:"fence,omitempty"`
	FenceEpoch       uint64 `json:"fence_epoch,omitempty"`
	// Pending is the next step of a seal or of a change of the fence; empty if there is none.
	Pending Step `json:"pending,omitempty"`
	// DeadLetterDelayed: the topic is sealed, and its delayed messages go to dead-letter topics.
	DeadLetterDelayed bool `json:"dead_letter_delayed,omitempty"`
	// Paused: claims of all subscriptions get nothing.
	Paused bool `json:"paused,omitempty"`
	// Purges counts the purges that met delayed messages. Before PurgingUntil one is under way, and nothing is promoted.
	Purges       uint64       `json:"purges,omitempty"`
	PurgingUntil queue.Millis `json:"purging_until,omitempty"`
	// DelayedUntil is until when entries may wait in the delayed index of a topic without default delay: those that
	// were put under an older config, and those of messages with a delay of their own.
	DelayedUntil queue.Millis `json:"delayed_until,omitempty"`
	// DelayShards is the number of shards of the delayed index; 0 is 1. It only grows, twofold, when the store has refused
	// entries for being asked too much.
	DelayShards int `json:"delay_shards,omitempty"`
	// TimesChanged is when the config last changed which messages are delayed or deduplicated, by the clock of who changed it; 0 if it
	// never did.
	TimesChanged queue.Millis `json:"switched,omitempty"`
	// AgeRaised is the Modified of the last change that raised or removed the retention age. The compactor clears it when no
	// payload record expires too early and no lost message is left (PayloadMove).
	AgeRaised queue.Millis `json:"age_raised,omitempty"`
}

// Revised is a copy of the record for a change at now. Modified rises with each, so that callers can compare it.
func (t *Topic) Revised(now queue.Millis) *Topic {
	next := *t
	next.Modified = max(now, t.Modified+1)
	return &next
}

// Purged reports whether a purge has dropped the messages of an entry (docs/internals/decisions/0040).
func (t *Topic) Purged(d *Delayed) bool { return d.Purges < t.Purges }

// NeedsPromotion reports whether consumers must look for due messages before they claim.
func (t *Topic) NeedsPromotion(now queue.Millis) bool {
	if t.State == TopicSealed {
		return t.Pending != ""
	}
	return t.Config.DefaultDelay > 0 || now < t.DelayedUntil
}

// EverDelayed reports whether anything may ever have been put in the topic's delayed index. The
// backstop goes by it, so that a writer that stalled past DelayedUntil is found in the end.
func (t *Topic) EverDelayed() bool { return t.Config.DefaultDelay > 0 || t.DelayedUntil != 0 }

// TopicConfig is what the owner of a topic sets; internal/engine/topics holds it to its bounds. Durations are stored in
// nanoseconds.
type TopicConfig struct {
	// Delays is DelaysAllowed where a message's own delay counts though DefaultDelay is 0; else empty.
	Delays string `json:"delays,omitempty"`
	// DefaultDelay is from commit to visibility, for messages without a delay of their own.
	DefaultDelay time.Duration `json:"default_delay,omitempty"`
	// MaxDelay bounds a message's delay.
	MaxDelay time.Duration `json:"max_delay,omitempty"`
	// DefaultTTL is the time to live of messages that have none of their own; 0 is no limit.
	DefaultTTL time.Duration `json:"default_ttl,omitempty"`
	// DedupWindow is how long a message keeps out others with its dedup id; 0 is not at all.
	DedupWindow time.Duration `json:"dedup_window,omitempty"`
	// MaxMessageBytes bounds a message's body.
	MaxMessageBytes int64 `json:"max_message_bytes"`
	// PartitionKey is a rule as topics.ParseRule reads it; empty is none.
	PartitionKey string `json:"partition_key,omitempty"`
	// MinSegments is the number of segments that a topic starts with, and the least that merges leave.
	MinSegments int `json:"min_segments"`
	// MaxSegments, TargetMessages and TargetBytes (per second and segment) are 0 where the deployment's
	// defaults hold.
	MaxSegments    int   `json:"max_segments,omitempty"`
	TargetMessages int64 `json:"target_messages,omitempty"`
	TargetBytes    int64 `json:"target_bytes,omitempty"`
	// Attributes are the owner's own.
	Attributes map[string]string `json:"attributes,omitempty"`
	// Retention bounds what the topic keeps.
	Retention Retention `json:"retention,omitzero"`
	// Files is FilesParquet where the compactor also writes the history as Parquet files; else empty.
	Files string `json:"files,omitempty"`
	// Compaction is LatestPerKey where only the newest message of each key is kept; else empty.
	Compaction string `json:"compaction,omitempty"`
	// TombstoneGrace is how long a message with a key and no body, which deletes the key, stays readable after it has
	// replaced the earlier ones.
	TombstoneGrace time.Duration `json:"tombstone_grace,omitempty"`
	// CompactUnread lets LatestPerKey also drop messages that a subscription has not finished.
	CompactUnread bool `json:"compact_unread,omitempty"`
}

// AffectsCompactor reports whether the compactor has to know the config: then the topic's Work names the topic.
func (c *TopicConfig) AffectsCompactor() bool {
	return c.Retention != Retention{} || c.Files != "" || c.Compaction != ""
}

// Retention bounds what a topic keeps. A zero field is no bound; with none the topic keeps everything.
type Retention struct {
	// Age is how long messages are kept after they became visible, Bytes how many bytes of bodies: read or not.
	Age   time.Duration `json:"age,omitempty"`
	Bytes int64         `json:"bytes,omitempty"`
	// Consumed is how long messages are kept, after they became visible, that all subscriptions have finished. A topic
	// without subscriptions keeps them.
	Consumed time.Duration `json:"consumed,omitempty"`
}

// The values of TopicConfig.Files and TopicConfig.Compaction.
const (
	FilesParquet = "parquet"
	LatestPerKey = "latest_per_key"
)

// What a topic without default delay does with a message's own.
const (
	DelaysIgnored = "ignored"
	DelaysAllowed = "allowed"
)

// MessageTimes is the part of a config that decides when a message becomes visible and expires, and how long it is kept.
type MessageTimes struct {
	Delays       string        `json:"delays,omitempty"`
	DefaultDelay time.Duration `json:"default_delay,omitempty"`
	MaxDelay     time.Duration `json:"max_delay,omitempty"`
	DefaultTTL   time.Duration `json:"default_ttl,omitempty"`
	DedupWindow  time.Duration `json:"dedup_window,omitempty"`
	// Age is how long messages are kept after they became visible, where small payloads expire by themselves. They do not where
	// only the newest message of a key is kept: an older one that was merged could outlive it if the retention was changed.
	Age time.Duration `json:"age,omitempty"`
}

// Times are the config's message times.
func (c TopicConfig) Times() MessageTimes {
	t := MessageTimes{
		Delays: c.Delays, DefaultDelay: c.DefaultDelay, MaxDelay: c.MaxDelay, DefaultTTL: c.DefaultTTL, Age: c.Retention.Age,
		DedupWindow: c.DedupWindow,
	}
	if c.Compaction == LatestPerKey {
		t.Age = 0
	}
	return t
}

// AllowsDelay reports whether a message's own delay counts.
func (t MessageTimes) AllowsDelay() bool { return t.DefaultDelay > 0 || t.Delays == DelaysAllowed }

// Plain are the times of a topic that neither delays nor deduplicates.
func (t MessageTimes) Plain() MessageTimes {
	t.Delays, t.DefaultDelay, t.DedupWindow = "", 0, 0
	return t
}

// TopicPK is the partition of a topic's record, segments and subscriptions.
func TopicPK(id queue.TopicID) string { return "t/" + string(id) }

// Sort keys within a topic's partition.
const (
	topicSK              = "topic"
	SegmentPrefix        = "segment/"
	SubscriptionPrefix   = "subscription/"
	prefixEndAfterSlash  = "0" // the byte after '/'
	SegmentPrefixEnd     = "segment" + prefixEndAfterSlash
	SubscriptionRangeEnd = "subscription" + prefixEndAfterSlash
)

// SegmentsOf is the range of the descriptors in a topic's partition.
func SegmentsOf(id queue.TopicID) meta.Range {
	return meta.Range{PK: TopicPK(id), From: SegmentPrefix, To: SegmentPrefixEnd}
}

// TopicKey is the key of a topic's record.
func TopicKey(id queue.TopicID) meta.Key { return meta.Key{TopicPK(id), topicSK} }

// Key implements Record.
func (t *Topic) Key() meta.Key { return TopicKey(t.ID) }

// Kind implements Record.
func (t *Topic) Kind() meta.Kind { return meta.KindTopic }

// Segment is a segment's descriptor within a topic.
type Segment struct {
	Topic        queue.TopicID     `json:"topic"`
	ID           queue.SegmentID   `json:"id"`
	Range        queue.SlotRange   `json:"range"`
	Epoch        queue.Epoch       `json:"epoch"`
	Predecessors []queue.SegmentID `json:"predecessors,omitempty"`
	Successors   []queue.SegmentID `json:"successors,omitempty"`
	Created      queue.Millis      `json:"created"`
	Sealed       queue.Millis      `json:"sealed,omitempty"`
	// DelayShards is set with the topic's, and read by nobody: a compactor that knows of one shard alone must refuse
	// the topic, as it would take what the others refer to for unused.
	DelayShards int `json:"delay_shards,omitempty"`
}

// Key implements Record.
func (s *Segment) Key() meta.Key { return meta.Key{TopicPK(s.Topic), SegmentPrefix + string(s.ID)} }

// Kind implements Record.
func (s *Segment) Kind() meta.Kind { return meta.KindSegment }

// Payload is a small batch kept in the metadata store. Immutable. PayloadID makes its id, or ExpiringPayloadID.
type Payload struct {
	ID   string
	Data []byte
}

// Key implements Record.
func (p *Payload) Key() meta.Key { return PayloadKey(p.ID) }

// Kind implements Record.
func (p *Payload) Kind() meta.Kind { return meta.KindPayload }

// ExpiresAt implements Expiring.
func (p *Payload) ExpiresAt() queue.Millis { return PayloadExpires(p.ID) }

// Attempt remembers a call that must not be carried out twice: one under an Idempotency-Key, or one
// of an idempotent producer that writes to the delayed index.
type Attempt struct {
	Topic queue.TopicID `json:"topic"`
	// Token is what the caller names the call by, hashed, with a prefix that says which.
	Token string `json:"token"`
	// Hash is the SHA-256 of the request's body, hexadecimal. Of a producer's call with dedup ids it is the number of messages.
	Hash string `json:"hash,omitempty"`
	// Sequence is the producer's; 0 under an Idempotency-Key.
	Sequence uint64 `json:"sequence,omitempty"`
	// Nonce and Created are what the first try wrote its refs and entries with, so that a
	// second one finds them.
	Nonce   [16]byte     `json:"nonce"`
	Created queue.Millis `json:"created"`
	// Deadline is when the try that holds the record is void at the latest.
	Deadline queue.Millis `json:"deadline"`
	// Times are what the topic's config said at the first try. A later one goes by them: were it to
	// take the config of its own day, it would look for the first one's messages in other places.
	Times MessageTimes `json:"times,omitzero"`
	// Delayed is the answer for the call's delayed messages: set in the transaction that puts
	// their entries. Of a call whose entries take several transactions it is how far they are.
	Delayed []byte `json:"delayed,omitempty"`
	// Response is the call's answer once it has one.
	Response []byte `json:"answer,omitempty"`
	// Expires is when the record may be forgotten.
	Expires queue.Millis `json:"expires"`
}

// AttemptKey is the key of an attempt.
func AttemptKey(topic queue.TopicID, token string) meta.Key {
	return meta.Key{"i/" + string(topic) + "/" + token, "attempt"}
}

// Key implements Record.
func (a *Attempt) Key() meta.Key { return AttemptKey(a.Topic, a.Token) }

// Kind implements Record.
func (a *Attempt) Kind() meta.Kind { return meta.KindAttempt }

// ExpiresAt implements Expiring.
func (a *Attempt) ExpiresAt() queue.Millis { return a.Expires }
