package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// JoinRequest is the body of POST join.
type JoinRequest struct {
	// Member is a name that no other member has ever had. Only a retry of the same join may repeat it.
	Member string `json:"member"`
	// Lease is queue.MinReaderLease to queue.MaxReaderLease, in seconds.
	Lease *float64 `json:"lease,omitempty"`
	// Start is where a new group starts; "earliest" by default.
	Start *Position `json:"start,omitempty"`
}

// Checkpoint is the offset of the next message to read in a segment. Epoch identifies the member's lease on the
// segment.
type Checkpoint struct {
	Segment queue.SegmentID `json:"segment"`
	Epoch   queue.Epoch     `json:"epoch"`
	Offset  queue.Offset    `json:"offset"`
	// DroppedBefore is the offset of the last read that reported dropped messages, plus their number. The group counts
	// them.
	DroppedBefore queue.Offset `json:"dropped_before,omitempty"`
	// History is the value that came with Offset: see RecordList.
	History string `json:"history,omitempty"`
}

// CheckpointRequest is the body of POST checkpoint and leave. TopicID and Epoch are those of the Assignment.
type CheckpointRequest struct {
	TopicID   queue.TopicID `json:"topic_id"`
	Member    string        `json:"member"`
	Epoch     queue.Epoch   `json:"epoch"`
	Positions []Checkpoint  `json:"positions,omitempty"`
}

// HeartbeatRequest is the body of POST heartbeat. Its first four fields are those of CheckpointRequest.
type HeartbeatRequest struct {
	TopicID   queue.TopicID `json:"topic_id"`
	Member    string        `json:"member"`
	Epoch     queue.Epoch   `json:"epoch"`
	Positions []Checkpoint  `json:"positions,omitempty"`
	// Release holds the final checkpoints of segments that the member has finished or is handing over.
	Release []Checkpoint `json:"release,omitempty"`
	// Expired maps each member that the caller considers dead to its Beat, which has not changed for that member's
	// whole lease.
	Expired map[string]string `json:"expired,omitempty"`
	// History is that of the last Assignment.
	History string `json:"history,omitempty"`
}

// SegmentGrant assigns a segment to a reader, starting at Offset.
type SegmentGrant struct {
	Segment queue.SegmentID `json:"segment"`
	// Epoch identifies the lease on the segment. It is 0 without a group.
	Epoch  queue.Epoch  `json:"epoch"`
	Offset queue.Offset `json:"offset"`
	// Closed is set if the segment is known to receive no more messages.
	Closed bool `json:"closed,omitempty"`
	// History belongs to Offset: see RecordList.
	History string `json:"history,omitempty"`
}

// GroupMember is a member of a reader group.
type GroupMember struct {
	Member string `json:"member"`
	// Beat is an opaque value that changes with each request of the member. Lease is in seconds.
	Beat     string  `json:"beat"`
	Lease    float64 `json:"lease"`
	SeenAt   Time    `json:"seen_at"`
	Segments int     `json:"segments"`
	// Expired is set in a ReaderGroup if the member has sent no request for longer than its lease.
	Expired bool `json:"expired,omitempty"`
}

// Assignment is the response to a join or a heartbeat.
type Assignment struct {
	TopicID queue.TopicID `json:"topic_id"`
	// Epoch identifies this membership.
	Epoch queue.Epoch `json:"epoch"`
	// Segments lists every segment that the member holds. If it holds more than Share, it should release the excess.
	Segments []SegmentGrant `json:"segments"`
	Share    int            `json:"share"`
	Members  []GroupMember  `json:"members"`
	// Sealed is set if the topic is sealed and the group has read all of it.
	Sealed bool `json:"sealed"`
	// History lets the next heartbeat distinguish a group that a failover has lost from one that was deleted.
	History string `json:"history,omitempty"`
}

// ReaderGroup is the status of a reader group.
type ReaderGroup struct {
	Name      string        `json:"name"`
	Topic     string        `json:"topic"`
	CreatedAt Time          `json:"created_at"`
	Members   []GroupMember `json:"members"`
	// MaxLatency is as in ReaderGroupPatch. It is absent unless the group declares one.
	MaxLatency *float64 `json:"max_latency,omitempty"`
	// Segments lists the unfinished segments, and Lag counts their messages after the checkpoints. Partial is set if
	// there are more segments than are listed.
	Segments []GroupSegment `json:"segments"`
	Lag      uint64         `json:"lag"`
	Partial  bool           `json:"partial,omitempty"`
	// DroppedUnread is how many messages truncation, a purge or retention dropped before the group's checkpoints had
	// passed them.
	DroppedUnread uint64 `json:"dropped_unread,omitempty"`
	// RemovedSegments is how many segments retention removed before the group had finished them. Their messages are not
	// counted.
	RemovedSegments uint64 `json:"removed_segments,omitempty"`
	// Sealed is as in an Assignment.
	Sealed bool `json:"sealed"`
	// Dismissed is as in a Subscription.
	Dismissed *bool `json:"dismissed,omitempty"`
}

// ReaderGroupPatch changes the settings of a reader group. Omitted fields are left unchanged.
type ReaderGroupPatch struct {
	// MaxLatency is how long a message may take from becoming due until a checkpoint has passed it, in seconds:
	// queue.MinMaxLatency to queue.MaxMaxLatency, or 0 for queue.DefaultMaxLatency. Only the diagnosis uses it.
	MaxLatency *float64 `json:"max_latency,omitempty"`
}

// GroupSegment is a reader group's progress in one segment.
type GroupSegment struct {
	Segment queue.SegmentID `json:"segment"`
	Member  string          `json:"member,omitempty"`
	Offset  queue.Offset    `json:"offset"`
	End     queue.Offset    `json:"end"`
	// Waiting is set if older segments must be finished first.
	Waiting bool `json:"waiting,omitempty"`
}

// ReaderGroupEntry is a reader group in a listing.
type ReaderGroupEntry struct {
	Name      string `json:"name"`
	CreatedAt Time   `json:"created_at"`
}

// ReaderGroupList is a page of reader groups, by name.
type ReaderGroupList struct {
	Groups     []ReaderGroupEntry `json:"groups"`
	NextCursor string             `json:"next_cursor,omitempty"`
}

// FollowRequest is the body of POST follow. The first request sets Start. Later ones set the last Cursor, and list the
// segments that were finished since.
type FollowRequest struct {
	Start    *Position         `json:"start,omitempty"`
	Cursor   string            `json:"cursor,omitempty"`
	Finished []queue.SegmentID `json:"finished,omitempty"`
	// Histories has the History of the last read of each finished segment.
	Histories map[queue.SegmentID]string `json:"histories,omitempty"`
}

// FollowAnswer is the response to POST follow. It lists all segments that may be read now.
type FollowAnswer struct {
	TopicID  queue.TopicID  `json:"topic_id"`
	Segments []SegmentGrant `json:"segments"`
	Cursor   string         `json:"cursor"`
	// Sealed is set if the topic is sealed and all segments are finished.
	Sealed bool `json:"sealed"`
}

// PollRequest is the body of POST poll.
type PollRequest struct {
	TopicID  queue.TopicID   `json:"topic_id"`
	Segments []SegmentOffset `json:"segments"`
	// Wait is 0 to queue.MaxWait, in seconds.
	Wait float64 `json:"wait,omitempty"`
}

// SegmentOffset is a position in a segment.
type SegmentOffset struct {
	Segment queue.SegmentID `json:"segment"`
	Offset  queue.Offset    `json:"offset"`
	// History is the value that came with Offset: see RecordList.
	History string `json:"history,omitempty"`
}

// PollAnswer is the response to POST poll. It lists the segments that have messages beyond the requested offsets, or
// are closed.
type PollAnswer struct {
	Segments []SegmentNews `json:"segments"`
}

// SegmentNews reports a segment's next offset, or that the segment receives no more messages.
type SegmentNews struct {
	Segment queue.SegmentID `json:"segment"`
	End     queue.Offset    `json:"end,omitempty"`
	Closed  bool            `json:"closed,omitempty"`
	// PrimaryChanged is set, instead of End and Closed, if a read of the segment would report it: see RecordList.
	PrimaryChanged bool `json:"primary_changed,omitempty"`
}
