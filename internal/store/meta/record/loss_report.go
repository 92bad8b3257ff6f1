package record

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LossReportPK is the partition of all loss reports.
const LossReportPK = "losses"

// LossReport lists messages that a server had acknowledged, and found to be missing after a failover. The reports of
// several servers may overlap.
type LossReport struct {
	ID string `json:"id"`
	// Primary is the primary.ID.Started that heads record for the server that had the messages. Two failovers can lose the same IDs.
	Primary int64        `json:"primary"`
	Found   queue.Millis `json:"found"`
	Expires queue.Millis `json:"expires"`
	Ranges  []LostRange  `json:"ranges"`
}

// LostRange is the messages [First, End) of a segment, or of the delayed entry that Entry and Visible identify.
type LostRange struct {
	// Topic is the name that the topic had, because the topic may be lost too.
	Topic   string          `json:"topic"`
	Segment queue.SegmentID `json:"segment,omitempty"`
	Entry   queue.EntryID   `json:"entry,omitempty"`
	Visible queue.Millis    `json:"visible,omitempty"`
	First   queue.Offset    `json:"first"`
	End     queue.Offset    `json:"end"`
	// Since and Until enclose the times at which the messages were sent.
	Since queue.Millis `json:"since"`
	Until queue.Millis `json:"until"`
}

// Key implements meta.Record.
func (r *LossReport) Key() meta.Key { return meta.Key{PK: LossReportPK, SK: r.ID} }

// Kind implements meta.Record.
func (r *LossReport) Kind() meta.Kind { return meta.KindLossReport }

// ExpiresAt implements meta.Expiring.
func (r *LossReport) ExpiresAt() queue.Millis { return r.Expires }

// IDs returns the first and the last ID, as the producers received them.
func (r *LostRange) IDs() string {
	if r.End-r.First == 1 {
		return r.id(r.First)
	}
	return r.id(r.First) + " to " + r.id(r.End-1)
}

func (r *LostRange) id(n queue.Offset) string {
	if r.Entry != "" {
		return queue.DelayedID{Visible: r.Visible, Entry: r.Entry, Index: uint32(n)}.String()
	}
	return queue.MessageID{Segment: r.Segment, Offset: n}.String()
}
