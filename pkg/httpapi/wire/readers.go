package wire

import "github.com/spillway-mq/spillway/pkg/queue"

// JoinRequest is the body of POST join.
type JoinRequest struct {
	// Member is a name that no other member has or had; only a retry repeats it.
	Member string `json:"member"`
	// Lease is queue.MinReaderLease to queue.MaxReaderLease, in seconds.
	Lease *float64 `json:"lease,omitempty"`
	// Start is where a new group starts; "earliest" by default.
	Start *Position `json:"start,omitempty"`
}

// Checkpoint is the offset of the next message to read in a segment, under the lease of that epoch.
type Checkpoint struct {
	Segment queue.SegmentID `json:"segment"`
	Epoch   queue.Epoch     `json:"epoch"`
	Offset  queue.Offset    `json:"offset"`
	// DroppedBefore is the offset of the last read that reported dropped messages, plus their number. The group counts them.
	DroppedBefore queue.Offset `json:"dropped_before,omitempty"`
}

// CheckpointRequest is the body of POST checkpoint and leave. TopicID and Epoch are those of the Assignment.
type CheckpointRequest struct {
	TopicID   queue.TopicID `json:"topic_id"`
	Member    string        `json:"member"`
	Epoch     queue.Epoch   `json:"epoch"`
	Positions []Checkpoint  `json:"positions,omitempty"`
}

// HeartbeatRequest is the body of POST heartbeat. It begins as a CheckpointRequest.
type HeartbeatRequest struct {
	TopicID   queue.TopicID `json:"topic_id"`
	Member    string        `json:"member"`
	Epoch     queue.Epoch   `json:"epoch"`
	Positions []Checkpoint  `json:"positions,omitempty"`
	// Release are the last checkpoints of segments that the member has finished or hands over.
	Release []Checkpoint `json:"release,omitempty"`
	// Expired has, by member, a beat that the caller has seen for that member's whole lease time.
	Expired map[string]string `json:"expired,omitempty"`
}

// SegmentGrant is a segment to read, from Offset on.
type SegmentGrant struct {
	Segment queue.SegmentID `json:"segment"`
	// Epoch is the lease's; 0 without a group.
	Epoch  queue.Epoch  `json:"epoch"`
	Offset queue.Offset `json:"offset"`
	// Closed says that the segment is known to get no more messages.
	Closed bool `json:"closed,omitempty"`
}

// GroupMember is a member of a reader group.
type GroupMember struct {
	Member string `json:"member"`
	// Beat changes with each call of the member. Lease is in seconds.
	Beat     string  `json:"beat"`
	Lease    float64 `json:"lease"`
	SeenAt   Time    `json:"seen_at"`
	Segments int     `json:"segments"`
}

// Assignment is the answer to join and heartbeat.
type Assignment struct {
	TopicID queue.TopicID `json:"topic_id"`
	// Epoch is the member's.
	Epoch queue.Epoch `json:"epoch"`
	// Segments are all that it holds. It should release those beyond Share.
	Segments []SegmentGrant `json:"segments"`
	Share    int            `json:"share"`
	Members  []GroupMember  `json:"members"`
	// Sealed says that the topic is, and that the group has read all of it.
	Sealed bool `json:"sealed"`
}

// ReaderGroup is the status of a reader group.
type ReaderGroup struct {
	Name      string        `json:"name"`
	Topic     string        `json:"topic"`
	CreatedAt Time          `json:"created_at"`
	Members   []GroupMember `json:"members"`
	// Segments are those that are not finished, and Lag is how many messages they have after their checkpoints. If Partial,
	// more segments follow.
	Segments []GroupSegment `json:"segments"`
	Lag      uint64         `json:"lag"`
	Partial  bool           `json:"partial,omitempty"`
	// DroppedUnread is how many messages truncation, a purge or retention dropped before the group's checkpoints had passed them.
	DroppedUnread uint64 `json:"dropped_unread,omitempty"`
	// RemovedSegments is how many segments retention removed before the group had finished them. Their messages are not counted.
	RemovedSegments uint64 `json:"removed_segments,omitempty"`
	// Sealed is as in an Assignment.
	Sealed bool `json:"sealed"`
}

// GroupSegment is how far a reader group has come in a segment.
type GroupSegment struct {
	Segment queue.SegmentID `json:"segment"`
	Member  string          `json:"member,omitempty"`
	Offset  queue.Offset    `json:"offset"`
	End     queue.Offset    `json:"end"`
	// Waiting says that older segments have to be finished first.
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

// FollowRequest is the body of POST follow: first Start, then the last Cursor with the segments that were finished since.
type FollowRequest struct {
	Start    *Position         `json:"start,omitempty"`
	Cursor   string            `json:"cursor,omitempty"`
	Finished []queue.SegmentID `json:"finished,omitempty"`
}

// FollowAnswer has all segments that may be read now.
type FollowAnswer struct {
	TopicID  queue.TopicID  `json:"topic_id"`
	Segments []SegmentGrant `json:"segments"`
	Cursor   string         `json:"cursor"`
	// Sealed says that the topic is, and that all segments are finished.
	Sealed bool `json:"sealed"`
}

// PollRequest is the body of POST poll.
type PollRequest struct {
	TopicID  queue.TopicID   `json:"topic_id"`
	Segments []SegmentOffset `json:"segments"`
	// Wait is 0 to queue.MaxWait, in seconds.
	Wait float64 `json:"wait,omitempty"`
}

// SegmentOffset is a place in a segment.
type SegmentOffset struct {
	Segment queue.SegmentID `json:"segment"`
	Offset  queue.Offset    `json:"offset"`
}

// PollAnswer has the segments that reach beyond their offsets, or are closed.
type PollAnswer struct {
	Segments []SegmentNews `json:"segments"`
}

// SegmentNews has a segment's next offset, or says that it gets no more messages.
type SegmentNews struct {
	Segment queue.SegmentID `json:"segment"`
	End     queue.Offset    `json:"end,omitempty"`
	Closed  bool            `json:"closed,omitempty"`
}
