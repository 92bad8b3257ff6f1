package wire

// The values of SubscriptionStatus.DeadLetterBlocked.
const (
	DeadLetterSealed  = "sealed"
	DeadLetterFenced  = "fenced"
	DeadLetterDeleted = "deleted"
	// DeadLetterSuspended: one of the two topics was renamed out of the prefixes of the token that made the setting.
	DeadLetterSuspended = "suspended"
)

// DeadLetterSource is a subscription that sends its dead letters to the topic of the request.
type DeadLetterSource struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
}

// DeadLetterSourceList has the sources among one page of topics. It may be empty although NextCursor is set.
type DeadLetterSourceList struct {
	Sources    []DeadLetterSource `json:"sources"`
	NextCursor string             `json:"next_cursor,omitempty"`
}
