package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// Segment is one segment of a topic.
type Segment struct {
	ID    queue.SegmentID `json:"id"`
	Range queue.SlotRange `json:"range"`
	State string          `json:"state"` // open, sealed
	// Epoch is the epoch of the topic's segment map in which the segment was created.
	Epoch queue.Epoch `json:"epoch"`
	// FirstOffset is the offset of the oldest message, and NextOffset that of the next message to be appended.
	FirstOffset queue.Offset `json:"first_offset"`
	NextOffset  queue.Offset `json:"next_offset"`
	// Bytes is the total size of all bodies ever appended, Commits the number of appends.
	Bytes     uint64 `json:"bytes"`
	Commits   uint64 `json:"commits"`
	CreatedAt Time   `json:"created_at"`
	// SealedAt is absent while the segment is open.
	SealedAt     Time              `json:"sealed_at,omitempty"`
	Predecessors []queue.SegmentID `json:"predecessors"`
	Successors   []queue.SegmentID `json:"successors"`
	// Mean is the average rate while the segment was open.
	Mean Rate `json:"mean"`
	// Load is the leader's last measurement. It is absent if the leader does not monitor the segment.
	Load *SegmentLoad `json:"load,omitempty"`
}

// SegmentLoad is the measured load of an open segment.
type SegmentLoad struct {
	MeasuredAt Time `json:"measured_at"`
	// Score is the highest score of all rates.
	Score float64 `json:"score"`
	// Hot is set if most of the load is on a single slot, which cannot be split.
	Hot bool `json:"hot"`
	// Last is the rate since the previous measurement, Rates are moving averages.
	Last  Rate   `json:"last"`
	Rates []Rate `json:"rates"`
}

// Rate is the load per second.
type Rate struct {
	// Window is the time that the rate is averaged over, in seconds; absent if it is not known.
	Window float64 `json:"window,omitempty"`
	// Score is the rate relative to the topic's targets; 1 is the target load of one segment.
	Score             float64 `json:"score"`
	MessagesPerSecond float64 `json:"messages_per_second"`
	BytesPerSecond    float64 `json:"bytes_per_second"`
	CommitsPerSecond  float64 `json:"commits_per_second"`
}

// SegmentList is a page of segments.
type SegmentList struct {
	Segments   []Segment `json:"segments"`
	NextCursor string    `json:"next_cursor,omitempty"`
}

// SplitRequest is the body of a split, into two parts unless Into or At is set.
type SplitRequest struct {
	// Into is 2 to queue.MaxSplit parts of equal load.
	Into *int `json:"into,omitempty"`
	// At are the slots to split at, ascending; each is the first slot of a part.
	At     []int64 `json:"at,omitempty"`
	DryRun bool    `json:"dry_run,omitempty"`
}

// MergeRequest is the body of a merge of 2 to queue.MaxSplit adjacent segments.
type MergeRequest struct {
	Segments []queue.SegmentID `json:"segments"`
	DryRun   bool              `json:"dry_run,omitempty"`
}

// SegmentChange is a manual split or merge, as it was made, or would be made by a dry run.
type SegmentChange struct {
	Topic  string `json:"topic"`
	Action string `json:"action"` // split, merge
	DryRun bool   `json:"dry_run"`
	// Segments are replaced by Made, which cover Ranges. Made is empty for a dry run.
	Segments []queue.SegmentID `json:"segments"`
	Made     []queue.SegmentID `json:"made"`
	Ranges   []queue.SlotRange `json:"ranges"`
}

// Event is a split or merge of a topic's segments, or the detection of a hot segment.
type Event struct {
	ID      string        `json:"id"`
	At      Time          `json:"at"`
	Topic   string        `json:"topic"`
	TopicID queue.TopicID `json:"topic_id"`
	Action  string        `json:"action"` // split, merge, hot
	Reason  string        `json:"reason"`
	// LeaderEpoch is the lease epoch of the leader that made the change; absent for a manual change.
	LeaderEpoch queue.Epoch `json:"leader_epoch,omitempty"`
	// Segments were replaced by Made, which cover Ranges. For a hot segment Made is empty, and Ranges is its own.
	Segments []queue.SegmentID `json:"segments"`
	Made     []queue.SegmentID `json:"made"`
	Ranges   []queue.SlotRange `json:"ranges"`
}

// EventList is a page of events, the newest first.
type EventList struct {
	Events     []Event `json:"events"`
	NextCursor string  `json:"next_cursor,omitempty"`
}
