package wire

// Overview is a page of all subscriptions that the caller may see, worst first. The rows come from a cache, which each
// request for the first page refreshes within a budget.
type Overview struct {
	Rows       []OverviewRow `json:"rows"`
	NextCursor string        `json:"next_cursor,omitempty"`
	// Totals covers all pages.
	Totals OverviewTotals `json:"totals"`
	// Problems are those that belong to no subscription. Only the first page of a request without a topic or search has them.
	Problems []Problem `json:"problems,omitempty"`
}

// OverviewTotals sums up the rows of an overview.
type OverviewTotals struct {
	// Topics counts all topics. Unchecked counts those among them that have not been read completely yet, so that
	// their rows are missing. MoreTopics is set if not even all names have been listed.
	Topics     int  `json:"topics"`
	Unchecked  int  `json:"unchecked"`
	MoreTopics bool `json:"more_topics,omitempty"`
	// Subscriptions counts the subscriptions that have a row, and WithProblems those among them that have a problem.
	Subscriptions int `json:"subscriptions"`
	WithProblems  int `json:"with_problems"`

	Ready    uint64 `json:"ready"`
	InFlight uint64 `json:"in_flight"`
	Delayed  uint64 `json:"delayed"`
	// ProduceRate and FinishRate are in messages a second. ProduceRate counts each topic once.
	ProduceRate float64 `json:"produce_rate"`
	FinishRate  float64 `json:"finish_rate"`
	// Age is the largest Age of a row.
	Age float64 `json:"age"`
}

// OverviewRow is a subscription, or a topic that has none. A job queue's row also stands for its other topics.
type OverviewRow struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription,omitempty"`
	// Queue is set if the subscription is the SQS queue with the topic's name.
	Queue  bool `json:"queue,omitempty"`
	Paused bool `json:"paused,omitempty"`
	// Link is set if Topic is a link that leads out of the prefixes of the caller's token.
	Link bool `json:"link,omitempty"`
	// JobQueue is set if the subscription has the workers of a job queue.
	JobQueue *JobQueueSummary `json:"job_queue,omitempty"`
	// Problems are those of the subscription's status, without their Message and Detail. A row without a subscription
	// has those of the topic, its reader groups and its schedules. A topic with subscriptions has that row only while there are any.
	Problems []Problem `json:"problems,omitempty"`

	// Ready to OldestAge are as in SubscriptionStatus.
	Ready             uint64   `json:"ready"`
	ReadyIsUpperBound bool     `json:"ready_is_upper_bound,omitempty"`
	InFlight          uint64   `json:"in_flight"`
	Delayed           uint64   `json:"delayed"`
	OldestAge         *float64 `json:"oldest_age,omitempty"`
	// Stored counts the messages that the topic keeps, and TopicDelayed those that are not visible yet.
	Stored       uint64 `json:"stored"`
	TopicDelayed uint64 `json:"topic_delayed"`
	// TopicDelayedMore is set if that count has reached its limit.
	TopicDelayedMore bool `json:"topic_delayed_more,omitempty"`
	// DeadLetters counts the subscription's unfinished messages in DeadLetterTopic. It is absent if that topic has not been
	// checked, or if the caller may not see it. DeadLettersIsUpperBound is set if they were too many to check the source of each.
	DeadLetterTopic         string  `json:"dead_letter_topic,omitempty"`
	DeadLetters             *uint64 `json:"dead_letters,omitempty"`
	DeadLettersIsUpperBound bool    `json:"dead_letters_is_upper_bound,omitempty"`
	// ProduceRate and FinishRate are the messages a second that entered the topic and left the subscription in the
	// last 10 seconds, or between the last two checks if that is longer. They are absent after the first check.
	ProduceRate *float64 `json:"produce_rate,omitempty"`
	FinishRate  *float64 `json:"finish_rate,omitempty"`
	// TimeLeft is as in Pace.
	TimeLeft float64 `json:"time_left,omitempty"`

	// CheckedAt is when the row was read, and Age how many seconds ago that was.
	CheckedAt Time    `json:"checked_at"`
	Age       float64 `json:"age"`
	// Error is set if the last check failed. The other fields are then those of the check before.
	Error *Error `json:"error,omitempty"`
	// SNSTopic is set if the SNS API has created the topic.
	SNSTopic bool `json:"sns_topic,omitempty"`
	// SNS is set if the subscription belongs to an SNS subscriber.
	SNS *SNSSubscriber `json:"sns,omitempty"`
	// Notices are those of the topic.
	Notices []Notice `json:"notices,omitempty"`
}
