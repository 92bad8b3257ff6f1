package record

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ArchivedSegment is the descriptor of a sealed segment that is no longer in its topic's partition, so that reading that
// costs nothing for it (docs/internals/decisions/0021).
type ArchivedSegment struct {
	Segment
	// Next is the offset after its last message.
	Next queue.Offset `json:"next,omitempty"`
}

// ArchivePK is the partition of a topic's archived segments, in order of epoch and id.
func ArchivePK(topic queue.TopicID) string { return "a/" + string(topic) }

// ArchiveSK is the sort key of an archived segment; with an empty id, of the first of an epoch.
func ArchiveSK(epoch queue.Epoch, id queue.SegmentID) string {
	return fmt.Sprintf("%016d/%s", epoch, id)
}

// Key implements Record.
func (s *ArchivedSegment) Key() meta.Key {
	return meta.Key{ArchivePK(s.Topic), ArchiveSK(s.Epoch, s.ID)}
}

// Kind implements Record.
func (s *ArchivedSegment) Kind() meta.Kind { return meta.KindArchivedSegment }

// Archive sums up a topic's archived segments, as the topic sees them; Messages and Bytes include what a fork inherits.
// It lies behind the topic's forwards, which a compactor reads before it
// deletes anything: one that does not know this kind fails there. It would miss the archived segments, delete their
// objects as unused, and leave them behind when the topic is deleted.
type Archive struct {
	Topic    queue.TopicID `json:"topic"`
	Segments int           `json:"segments"`
	Messages uint64        `json:"messages"`
	Bytes    uint64        `json:"bytes"`
}

// ArchiveKey is the key of a topic's Archive.
func ArchiveKey(topic queue.TopicID) meta.Key { return meta.Key{ForwardPK(topic), "archive"} }

// Key implements Record.
func (a *Archive) Key() meta.Key { return ArchiveKey(a.Topic) }

// Kind implements Record.
func (a *Archive) Kind() meta.Kind { return meta.KindArchive }

// Add counts the messages of a segment.
func (a *Archive) Add(h *Head) {
	a.Messages += uint64(h.Next - h.Start)
	a.Bytes += h.RetainedBytes()
}

// Subtract takes dropped messages off the sums.
func (a *Archive) Subtract(messages, bytes uint64) {
	a.Messages -= min(a.Messages, messages)
	a.Bytes -= min(a.Bytes, bytes)
}
