package wire

// TopicChange is the request for a dry run on a topic. Exactly one field must be set.
type TopicChange struct {
	// Purge also counts the messages that deleting the topic would drop.
	Purge    bool             `json:"purge,omitempty"`
	Truncate *TruncateRequest `json:"truncate,omitempty"`
	Update   *TopicPatch      `json:"update,omitempty"`
}

// TopicEffect is what a TopicChange would drop.
type TopicEffect struct {
	// Stored and Bytes count stored messages. An update counts only those that the current settings keep.
	Stored  uint64 `json:"stored"`
	Bytes   uint64 `json:"bytes"`
	Delayed uint64 `json:"delayed"`
	// More means that there were too many messages to count them all.
	More bool `json:"more,omitempty"`
	// Compacts means that an update starts or extends compaction by key. Stored and Bytes are then upper bounds.
	Compacts bool `json:"compacts,omitempty"`
	// Unread counts, by subscription, the unfinished messages that a new retention would drop.
	Unread map[string]uint64 `json:"unread,omitempty"`
	// Unfinished means that a new retention would drop messages that a subscription or reader group has not finished, or any
	// message of a topic that has neither.
	Unfinished bool `json:"unfinished,omitempty"`
}

// SubscriptionChange is the request for a dry run on a subscription. Exactly one field must be set.
type SubscriptionChange struct {
	// Purge also counts the messages that deleting the subscription would leave unfinished.
	Purge bool         `json:"purge,omitempty"`
	Seek  *SeekRequest `json:"seek,omitempty"`
}

// SubscriptionEffect is what a SubscriptionChange would do.
type SubscriptionEffect struct {
	// Skipped counts the unfinished messages that would be skipped. Of these, InFlight are claimed, and Delayed are
	// waiting for a retry.
	Skipped  uint64 `json:"skipped"`
	InFlight uint64 `json:"in_flight"`
	Delayed  uint64 `json:"delayed"`
	// Remaining counts the messages that the subscription would have afterwards, including those that it replays.
	Remaining uint64 `json:"remaining"`
	// UpperBound means that some messages were counted without being examined.
	UpperBound bool `json:"upper_bound,omitempty"`
	// Deletes means that the purge of an SQS queue would delete the messages from the topic, which exists only for the queue.
	// TopicDelayed counts the delayed messages that it would delete too, and TopicDelayedMore is set if there are more.
	Deletes          bool   `json:"deletes,omitempty"`
	TopicDelayed     uint64 `json:"topic_delayed,omitempty"`
	TopicDelayedMore bool   `json:"topic_delayed_more,omitempty"`
}

// RedriveEffect is what a redrive would do with one page of the dead letters. The counts of all pages add up.
type RedriveEffect struct {
	// Messages counts the messages that would be moved or discarded. The other counts and Reason are as in Redrive.
	Messages   uint64 `json:"messages"`
	Unmatched  uint64 `json:"unmatched"`
	Skipped    uint64 `json:"skipped"`
	Reason     string `json:"reason,omitempty"`
	NextCursor string `json:"next_cursor,omitempty"`
	// UpTo marks the end of what is counted. Pass it as RedriveRequest.UpTo for the next pages and for the redrive. It is
	// empty if the filter has IDs.
	UpTo string `json:"up_to,omitempty"`
}
