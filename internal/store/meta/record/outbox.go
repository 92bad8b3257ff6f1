package record

import "github.com/spillway-mq/spillway/internal/store/meta"

// OutboxCheckpoint records which rows of an outbox's newest batch are appended. It changes in the transactions that append
// them (docs/internals/triggers.md#the-outbox).
type OutboxCheckpoint struct {
	Outbox string `json:"outbox"`
	// Database is the name of the application's database.
	Database string `json:"database"`
	Batch    int64  `json:"batch"`
	Token    string `json:"token"`
	// Sent is a bitmap of positions in the batch, least significant bit first.
	Sent []byte `json:"sent,omitempty"`
	// Closed means that no more rows of the batch may be appended.
	Closed bool `json:"closed,omitempty"`
}

const outboxPK = "outbox"

// Key implements meta.Record.
func (c *OutboxCheckpoint) Key() meta.Key {
	return meta.Key{PK: outboxPK + "/" + c.Outbox, SK: "checkpoint"}
}

// Kind implements meta.Record.
func (c *OutboxCheckpoint) Kind() meta.Kind { return meta.KindOutboxCheckpoint }

// IsSent reports whether the row at a position is appended.
func (c *OutboxCheckpoint) IsSent(position int) bool {
	return position/8 < len(c.Sent) && c.Sent[position/8]&(1<<(position%8)) != 0
}

// MarkSent adds a position to Sent, in place.
func (c *OutboxCheckpoint) MarkSent(position int) {
	for len(c.Sent) <= position/8 {
		c.Sent = append(c.Sent, 0)
	}
	c.Sent[position/8] |= 1 << (position % 8)
}
