package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// FilesCheckpoint is up to where the messages of a topic are in files (docs/internals/decisions/0032).
type FilesCheckpoint struct {
	Topic queue.TopicID `json:"topic"`
	// Due is when the topic is looked at again: then there is a Work record.
	Due queue.Millis `json:"due,omitempty"`
	// Marks are those of the segments of epochs up to Behind, but for those that are in files as a whole.
	Behind queue.Epoch                   `json:"behind,omitempty"`
	Marks  map[queue.SegmentID]FilesMark `json:"marks,omitempty"`
	// Plan are the ranges whose files are being written. Only when all are there do the marks move behind them. So whoever
	// continues after a crash writes the same files, of which one that exists is not written again.
	Plan []FilesRange `json:"plan,omitempty"`
}

// FilesMark is where the files of a segment end.
type FilesMark struct {
	// Next is the first message that is in no file.
	Next queue.Offset `json:"next,omitempty"`
	// Bytes is the head's Bytes less about those from Next on.
	Bytes uint64 `json:"bytes,omitempty"`
}

// FilesRange is the messages [StartOffset, To) of a segment.
type FilesRange struct {
	Segment queue.SegmentID `json:"segment"`
	From    queue.Offset    `json:"from"`
	To      queue.Offset    `json:"to"`
}

// FilesKey is the key of a topic's checkpoint. It lies beside the topic's forwards for the same reason as its CleanerCheckpoint.
func FilesKey(topic queue.TopicID) meta.Key { return meta.Key{ForwardPK(topic), "files"} }

// Key implements Record.
func (c *FilesCheckpoint) Key() meta.Key { return FilesKey(c.Topic) }

// Kind implements Record.
func (c *FilesCheckpoint) Kind() meta.Kind { return meta.KindFiles }
